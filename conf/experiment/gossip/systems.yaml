title: Error against time on Kepler GPUs and on today's, with one global batch and tuned learning rates
source: not in the paper; our own variation of gossip/error_against_time
notes:
  - The paper's system trains ResNet-18 on Kepler GPUs, with an all-reduce after the backward pass. One of its two
    clusters is Titan. We add 10 Gbit/s Ethernet, which is slower than both. Today's system
    has A100 GPUs and NCCL at 100 Gbit/s, with an all-reduce during the backward pass.
  - As in the authors' code, easgd meets its server every 10 steps, and gossip communicates at every step.
  - The global batch is 256 on any number of nodes, and the gradient time is proportional to the batch. The paper
    has larger batches above 16 nodes.
  - A run has 240 steps, where the paper's have hundreds of thousands. So a model that lags by a few steps, such as the
    centre of easgd, loses more here.
  - The seeds were fixed in advance. The spread of gossip in gossip/fixed_batch asks for up to 8 on 8 to 32 nodes.
    On 128 nodes the methods lie far apart, so we took the minimum of 4.
table: {by: [method, nodes, cluster], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.77
figures:
  - {x: time, y: error, by: [method], where: [nodes=16, cluster=titan]}
  - {x: time, y: error, by: [method], where: [nodes=128, cluster=titan]}
common:
  virtual: evaluation.every=0.25 evaluation.own=end problem.batched=true
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.3366 seed=range(20,28)
      - nodes=16 batch_size=16 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.1683 seed=range(20,28)
      - nodes=32 batch_size=8 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.08415 seed=range(20,28)
      - nodes=128 batch_size=2 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.0210375 seed=range(20,24)
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - &easgd algorithm=easgd algorithm.tau=10 algorithm.budget=equal
      - &gossip algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
    clusters: ["cluster=titan,10gbe"]
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.03573 seed=range(20,28)
      - nodes=16 batch_size=16 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.017865 seed=range(20,28)
      - nodes=32 batch_size=8 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.0089325 seed=range(20,28)
      - nodes=128 batch_size=2 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.002233125 seed=range(20,24)
    methods: [algorithm=allreduce, *easgd, *gossip]
    clusters: [cluster=cloud_100g]
