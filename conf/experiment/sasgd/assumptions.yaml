title: Epoch time under other assumptions about the cluster
source: not in the paper; claims sasgd-amortise and sasgd-better are also shown under each assumption
notes:
  - The cluster 10gbe_gloo uses the link efficiency that gloo reached at 0.5 and 1 Gbit/s on 2 and 4 hosts
    (results/simulator/link_efficiency.txt). We do not know how gradient times varied in the paper; we chose a lognormal
    distribution with sigma 0.1.
  - The cluster cloud_10g models NCCL over TCP, with one ring through all GPUs.
table: {by: [method, cluster, settings], values: [epoch_time_s, compute_share, wait_share]}
common:
  virtual: problem=none epochs=1 batch_size=64 problem.train_samples=512000 nodes=16 seed=0,1,2
virtual:
  - methods:
      - algorithm=sasgd algorithm.T=1
      - algorithm=sasgd algorithm.T=50
      - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
      - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
      - algorithm=eamsgd algorithm.tau=1
      - algorithm=eamsgd algorithm.tau=50
    clusters: ["cluster=10gbe_gloo,cloud_10g,infiniband_100g", cluster.compute.distribution=lognormal]
