title: Learning rates by method and number of nodes
source: not in the paper, which uses 0.1 for all methods
notes:
  - Each method and number of nodes gets the same grid and a seed reserved for tuning. At the virtual scale, the runs
    have half as many epochs as in the other studies.
  - virtual: The asynchronous methods are tuned again for gossip/systems, on Titan and on today's system. All-reduce
      learns the same on any cluster, so it keeps its rates.
table: {by: [method, nodes, cost, lr], values: [top1]}
of: tuning_{scale}
by: [algorithm, nodes, cost]
common:
  virtual: seed=100 epochs=6 schedule.milestones=[2,4] evaluation.every=6 problem.batched=true optimizer.reference_lr=0.0015625,0.003125,0.00625,0.0125,0.025,0.05,0.1,0.2
  laptop: seed=100 evaluation.every=18 optimizer.reference_lr=0.2,0.4,0.8,1.6,3.2
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost.seconds_per_gradient=0.271
      - nodes=16 batch_size=16 cost.seconds_per_gradient=0.1355
      - nodes=32 batch_size=8 cost.seconds_per_gradient=0.06775
      - nodes=64 batch_size=4 cost.seconds_per_gradient=0.033875
      - nodes=128 batch_size=2 cost.seconds_per_gradient=0.0169375
    methods: &methods
      - algorithm=allreduce
      - algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.3366 cluster=titan
      - nodes=16 batch_size=16 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.1683 cluster=titan
      - nodes=32 batch_size=8 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.08415 cluster=titan
      - nodes=128 batch_size=2 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.0210375 cluster=titan
      - nodes=8 batch_size=32 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.03573 cluster=cloud_100g
      - nodes=16 batch_size=16 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.017865 cluster=cloud_100g
      - nodes=32 batch_size=8 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.0089325 cluster=cloud_100g
      - nodes=128 batch_size=2 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.002233125 cluster=cloud_100g
    methods:
      - algorithm=easgd algorithm.tau=10 algorithm.budget=equal
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
laptop: *methods
