title: Error against time under other assumptions about the cluster
source: not in the paper; our own variation of gossip/fixed_batch
notes:
  - This repeats gossip/fixed_batch with one change at a time. (1) The all-reduce overlaps with the backward
    pass, which methods that send models cannot do. (2) Links have gloo's measured efficiency
    (results/simulator/link_efficiency.txt). (3) One worker sleeps 0 to 0.3 s after each gradient, as in the authors' code.
  - Changes 2 and 3 were trained only with cost=resnet50_v100.
  - A model is evaluated when the slowest worker reaches the evaluation step. A sleeping worker therefore also delays
    the reported times of asynchronous methods.
table: {by: [method, nodes, cost, cluster, settings], values: [top1, time_to_target_s, training_time_s]}
target: 0.77
common:
  virtual: seed=0,1,2,3 evaluation.every=0.25 evaluation.own=end problem.batched=true
virtual:
  - sizes: &sizes
      - nodes=8 batch_size=32 cost.seconds_per_gradient=0.271
      - nodes=16 batch_size=16 cost.seconds_per_gradient=0.1355
      - nodes=32 batch_size=8 cost.seconds_per_gradient=0.06775
      - nodes=128 batch_size=2 cost.seconds_per_gradient=0.0169375
    methods: [algorithm=allreduce]
  - sizes:
      - nodes=8 batch_size=32 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.08719
      - nodes=16 batch_size=16 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.043595
      - nodes=32 batch_size=8 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.0217975
      - nodes=128 batch_size=2 cost=resnet50_v100_fp32 cost.seconds_per_gradient=0.005449375
    methods: [algorithm=allreduce]
  - sizes: *sizes
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
    clusters: [cluster=10gbe_gloo, "cluster.compute.sleep_ranks=[3]"]
