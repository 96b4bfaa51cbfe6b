title: Error against time with NCCL over TCP
source: not in the paper; our own variation of gossip/fixed_batch
notes:
  - This repeats gossip/fixed_batch on the cluster cloud_10g, with cost=resnet50_v100_fp32 and the same learning
    rates.
table: {by: [method, nodes], values: [top1, time_to_target_s, training_time_s]}
target: 0.77
figures:
  - {x: time, y: error, by: [method], where: [nodes=8]}
  - {x: time, y: error, by: [method], where: [nodes=32]}
common:
  virtual: >-
    cluster=cloud_10g cost=resnet50_v100_fp32 seed=0,1,2,3 evaluation.every=0.25 evaluation.own=end problem.batched=true
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost.seconds_per_gradient=0.08719
      - nodes=16 batch_size=16 cost.seconds_per_gradient=0.043595
      - nodes=32 batch_size=8 cost.seconds_per_gradient=0.0217975
      - nodes=128 batch_size=2 cost.seconds_per_gradient=0.005449375
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
