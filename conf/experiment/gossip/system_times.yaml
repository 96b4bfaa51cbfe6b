title: Contention, lagging and failing processors on the paper's system and on today's
source: not in the paper; our own tests jin-server and jin-failures
notes:
  - The systems are those of gossip/systems, with 32 images per node. The verdicts leave out Ethernet. All methods communicate at every step.
  - A lagging worker has its own mini-batches, as in the authors' code. A worker that is away shares them with the
    others, because otherwise it would skip those that it missed and delay nobody.
table: {by: [method, nodes, cluster, failures, settings], values: [iteration_time_s, wait_share]}
common:
  virtual: problem=none seed=0,1,2 epochs=1 batch_size=32 problem.train_samples=122880
virtual:
  - systems: &systems
      - cluster=titan,10gbe cost=resnet18_k40_fp32 cost.overlap_backward=false
      - cluster=cloud_100g cost=resnet18_a100_fp16
    methods:
      - algorithm=allreduce
      - algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - algorithm=async_sgd,gossip_pull algorithm.budget=equal
    sizes: ["nodes=8,128"]
  - systems: *systems
    methods:
      - algorithm=allreduce
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
    trouble: ["nodes=16 'cluster.compute.slow=null,{3: 4.0}'", "nodes=16 cluster.compute.sleep_ranks=[3]"]
  - systems: *systems
    methods: [algorithm=allreduce, "algorithm=gossip_pull,gossip_push algorithm.comm_interval=1"]
    batches: [nodes=16 sampling=global_batches]
    trouble: ["", "failures.timeout_s=120 'failures.plan=[{worker: 3, dies_at_s: 1, returns_at_s: 31}]'"]
