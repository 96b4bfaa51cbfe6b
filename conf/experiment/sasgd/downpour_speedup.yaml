title: Downpour's speed-up over SGD under other assumptions about the cluster
source: not in the paper; claim sasgd-downpour is also shown under each assumption
notes:
  - The setting is that of sasgd/accuracy. Link efficiency does not affect SGD on one learner, but varying gradient
    times do.
  - The cluster 10gbe_gloo uses the link efficiency that gloo reached at 0.5 and 1 Gbit/s on 2 and 4 hosts
    (results/simulator/link_efficiency.txt).
  - The cluster cloud_10g models NCCL over TCP, with one ring through all GPUs.
table: {by: [method, workers, cluster, settings], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.8
common:
  virtual: optimizer=plain_sgd problem.batched=true evaluation.own=end seed=0,1,2,3,4
virtual:
  - algorithm=allreduce nodes=1 evaluation.every=0.025 cluster.compute.distribution=lognormal
  - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1 nodes=16 cluster=10gbe_gloo,cloud_10g evaluation.every=0.1
  - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1 nodes=16 cluster=infiniband_100g evaluation.every=0.1
  - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1 nodes=16 cluster.compute.distribution=lognormal evaluation.every=0.1
  - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50 nodes=16 cluster=10gbe_gloo,cloud_10g evaluation.every=0.1
  - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50 nodes=16 cluster=infiniband_100g evaluation.every=0.1
  - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50 nodes=16 cluster.compute.distribution=lognormal evaluation.every=0.1
