title: Time per iteration under assumptions about the cluster
source: not in the paper; claims hier-k2, hier-k1-s and hier-kavg are also shown under each assumption
notes:
  - The cluster 10gbe_gloo uses the link efficiency that gloo reached at 0.5 and 1 Gbit/s on 2 and 4 hosts
    (results/simulator/link_efficiency.txt). The GPU that sleeps 0 to 0.3 s after each gradient comes from the code of Jin et al.
    2016. We do not know how gradient times varied in this paper. These methods send models, so they cannot overlap
    communication with the backward pass.
  - The cluster cloud_10g models NCCL over TCP, with one ring through all GPUs.
table: {rows: "method,cluster,settings", columns: cost, values: [iteration_time_s, wait_share]}
common:
  virtual: problem=none epochs=1 problem.train_samples=81920 seed=0,1,2 cost=resnet50_v100,resnet50_v100_fp32
virtual:
  - methods:
      - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8,32
      - algorithm=hier_avg algorithm.K1=8,16 algorithm.S=4 algorithm.K2=32
      - algorithm=hier_avg algorithm.K1=4 algorithm.S=2,8 algorithm.K2=32
      - algorithm=k_avg algorithm.period=16
    clusters:
      - ""
      - cluster=10gbe_gloo,cloud_10g
      - cluster.compute.sleep_ranks=[3]
      - cluster.compute.distribution=lognormal
