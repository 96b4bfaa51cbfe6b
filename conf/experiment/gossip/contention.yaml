title: Contention at the parameter server
source: not in the paper; our own test jin-server
notes:
  - The server runs on the node of worker 0 and shares its link.
  - virtual: An exchange sends 102 MB each way. The all-reduce begins after the backward pass
      (cost.overlap_backward=false), as was usual in 2016. gossip/clusters also has runs with overlap.
table: {rows: "method,cost", columns: nodes, values: [iteration_time_s]}
figures:
  - {x: nodes, y: time_per_iteration}
common:
  paper: seed=0
  timing: seed=0
  virtual: >-
    problem=none seed=0,1,2 epochs=1 batch_size=32 problem.train_samples=122880 nodes=8,16,32,64,128
    cost=resnet50_v100,resnet50_v100_fp32
  laptop: nodes=2,4 epochs=3 schedule.milestones=[1,2] evaluation.every=3 seed=0,1,2
paper: &paper
  - sizes:
      - nodes=8 batch_size=32
      - nodes=16 batch_size=16
      - nodes=32 batch_size=8
      - nodes=64 batch_size=4
      - nodes=128 batch_size=2
    methods: &methods
      - &easgd algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - &others algorithm=async_sgd,gossip_pull algorithm.budget=equal
      - algorithm=allreduce
timing: *paper
virtual: [*easgd, *others, algorithm=allreduce cost.overlap_backward=false]
laptop: *methods
