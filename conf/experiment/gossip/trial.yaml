title: A convolutional network, trained for 1,000 steps at the first learning rate
source: not in the paper; our own test of whether the ranking changes if each method is tuned
notes:
  - The design and the seeds were fixed before any of these runs, or those of gossip/trial_tuning. The systems
    and the methods are those of gossip/systems.
  - No verdict rests on it, because the paper has one learning rate for all methods.
  - Four seeds are what two hours of one core allow.
  - Elastic averaging has torch's Nesterov momentum, so its pull acts on the look-ahead point, unlike the authors'. To try
    their form, run experiment=gossip/trial_virtual algorithm=eamsgd algorithm.tau=10 algorithm.beta=0.8
    algorithm.budget=equal nodes=16 batch_size=16 cost.seconds_per_gradient=0.1683 optimizer.lr=0.025, with these seeds.
  - On 32 nodes, tuning gave AllReduce the highest rate of the grid, at which one of the four seeds never learns.
table: {by: [method, nodes, cluster], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.84
figures:
  - {x: time, y: error, by: [method], where: [nodes=8, cluster=titan]}
  - {x: time, y: error, by: [method], where: [nodes=32, cluster=10gbe]}
of: trial_{scale}
common:
  virtual: seed=range(20,24)
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.3366
      - nodes=16 batch_size=16 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.1683
      - nodes=32 batch_size=8 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.08415
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - &easgd algorithm=easgd algorithm.tau=10 algorithm.budget=equal
      - &gossip algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
    clusters: ["cluster=titan,10gbe"]
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.03573
      - nodes=16 batch_size=16 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.017865
      - nodes=32 batch_size=8 cost=resnet18_a100_fp16 cost.seconds_per_gradient=0.0089325
    methods: [algorithm=allreduce, *easgd, *gossip]
    clusters: [cluster=cloud_100g]
