title: Lagging and failing processors
source: not in the paper; our own test jin-failures
notes:
  - We chose how slow the slow worker is and how long the failed one stays away. The worker that sleeps 0 to 0.3 s after
    each gradient is an option in the authors' code.
  - This study does not slow down or kill real nodes. scale=paper is the paper's plain setting, so run it on a cluster
    that has a slow node. scale=laptop simulates 4 nodes.
  - The time per iteration is the mean over workers; training ends with the last worker.
  - Each case runs twice. With shared mini-batches, fast workers take more of them. In the paper's setting, each worker
    has its own.
  - A returning worker resumes at its neighbour's step. If it has its own mini-batches, it skips those that it missed
    and so delays nobody. The claim leaves out that case.
table: {values: [iteration_time_s, training_time_s, wait_share]}
common:
  virtual: >-
    problem=none seed=0,1,2 epochs=1 batch_size=32 problem.train_samples=122880 nodes=16
    cost=resnet50_v100,resnet50_v100_fp32
  laptop: >-
    launcher=simulated cluster=10gbe cost=resnet50_v100 problem=none batch_size=32 epochs=1
    problem.train_samples=30720 nodes=4 seed=0,1,2
paper: &paper
  - algorithm=allreduce nodes=16 batch_size=16 seed=0
  - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal nodes=16 batch_size=16 seed=0
timing: *paper
virtual: &lines
  - batches: [sampling=global_batches]
    methods:
      - &allreduce algorithm=allreduce cost.overlap_backward=false
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1
    trouble: &trouble
      - ""
      - "'cluster.compute.slow={3: 4.0}'"
      - "cluster.compute.sleep_ranks=[3]"
      - "failures.timeout_s=120 'failures.plan=[{worker: 3, dies_at_s: 10, returns_at_s: 40}]'"
  - methods: [*allreduce, "algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal"]
    trouble: *trouble
laptop: *lines
