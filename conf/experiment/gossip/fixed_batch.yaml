title: Error against time, with one global batch and tuned learning rates
source: not in the paper; our own variation of gossip/error_against_time
notes:
  - virtual: The global batch is 256 on any number of nodes; the paper has that only on 8 and 16. Gradient time
      is proportional to the batch. Gradient time and model size (102 MB) are those of ResNet-50 on V100, so this is not
      the paper's system. Here the server's link is saturated on any number of nodes. With
      cost=resnet50_v100, sending a model (82 ms) takes longer than a gradient (68 ms) from 32 nodes on, so the messages
      of gossip_push queue up. With 47 MB on 100 Gbit/s InfiniBand they do not, and all-reduce still reaches 75 % first
      (results/methods/gossip_fast_network.md).
  - virtual: With cost=resnet50_v100_fp32, the messages queue up from 16 nodes on. These runs use the learning rates
      that were tuned with cost=resnet50_v100, and leave out 64 nodes.
  - virtual: The all-reduce begins after the backward pass, as was usual in 2016. gossip/assumptions also has runs with
      overlap.
  - A model is evaluated when the slowest worker reaches the evaluation step.
  - All methods communicate at every step.
table: {by: [method, nodes, cost], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.77
figures:
  - {y: error, by: [method], where: [nodes=4]}
  - {y: error, by: [method], where: [nodes=8]}
  - {y: error, by: [method], where: [nodes=16]}
  - {y: error, by: [method], where: [nodes=32]}
  - {y: error, by: [method], where: [nodes=64]}
  - {y: error, by: [method], where: [nodes=128]}
  - {x: time, y: loss, by: [method], where: [nodes=32]}
common:
  virtual: seed=0,1,2,3 evaluation.every=0.25 evaluation.own=end problem.batched=true
  laptop: seed=0,1,2 evaluation.every=3
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost.seconds_per_gradient=0.271
      - nodes=16 batch_size=16 cost.seconds_per_gradient=0.1355
      - nodes=32 batch_size=8 cost.seconds_per_gradient=0.06775
      - nodes=64 batch_size=4 cost.seconds_per_gradient=0.033875
      - nodes=128 batch_size=2 cost.seconds_per_gradient=0.0169375
      - nodes=8 batch_size=32 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.08719
      - nodes=16 batch_size=16 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.043595
      - nodes=32 batch_size=8 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.0217975
      - nodes=128 batch_size=2 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.005449375
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - &easgd algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - &gossip algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
laptop: [algorithm=allreduce, *easgd, *gossip]
