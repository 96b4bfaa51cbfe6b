title: Time per iteration under other assumptions about the cluster
source: not in the paper; claims sgp-speed, sgp-scaling and sgp-latency are also shown under each assumption
notes:
  - None of these assumptions is the paper's actual system, so they do not count in the verdicts.
  - The cluster 10gbe_gloo uses the link efficiency that gloo reached at 0.5 and 1 Gbit/s on 2 and 4 hosts
    (results/simulator/link_efficiency.txt). The GPU that sleeps 0 to 0.3 s after each gradient comes from the code of Jin et al.
    2016. We do not know how gradient times varied in this paper.
  - When the all-reduce overlaps with the backward pass, each bucket of gradients travels around the whole ring, so a
    latency of 5 ms costs more.
  - The cluster cloud_10g models NCCL over TCP, with one ring through all GPUs.
table: {values: [iteration_time_s, speedup, scaling_efficiency]}
common:
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1 seed=0,1,2 cost=resnet50_v100,resnet50_v100_fp32
virtual:
  - algorithm=allreduce,sgp nodes=4,32 cost.overlap_backward=true
  - algorithm=allreduce,sgp nodes=4,32 cluster=10gbe_gloo,cloud_10g
  - algorithm=allreduce,sgp nodes=4,32 cluster.compute.sleep_ranks=[3]
  - algorithm=allreduce,sgp nodes=4,32 cluster.compute.distribution=lognormal
  - infiniband: ["algorithm=allreduce,sgp nodes=32 cluster.inter.bandwidth=1.25e10 cluster.inter.latency_s=2.0e-6"]
    assumptions:
      - cost.overlap_backward=false,true
      - cluster=10gbe_gloo cluster.reduction_link.bandwidth=1.25e10 cluster.reduction_link.latency_s=2.0e-6
      - cluster=cloud_10g
      - cluster.compute.sleep_ranks=[3]
      - cluster.compute.distribution=lognormal
  - algorithm=allreduce,sgp nodes=32 cluster.inter.latency_s=0.005 cost.overlap_backward=true
  - algorithm=allreduce,sgp nodes=32 cluster.inter.latency_s=0.005 cluster=10gbe_gloo cluster.reduction_link.latency_s=0.005
  - algorithm=allreduce,sgp nodes=32 cluster.inter.latency_s=0.005 cluster=cloud_10g
  - algorithm=allreduce,sgp nodes=32 cluster.inter.latency_s=0.005 cluster.compute.sleep_ranks=[3]
  - algorithm=allreduce,sgp nodes=32 cluster.inter.latency_s=0.005 cluster.compute.distribution=lognormal
  - >-
    algorithm=allreduce,sgp nodes=32 cluster.compute.transient_probability=0.01 cluster.compute.transient_factor=4
    cost.overlap_backward=true
  - >-
    algorithm=allreduce,sgp nodes=32 'cluster.compute.slow={3: 4.0}' cost.overlap_backward=true
  - algorithm=allreduce,sgp nodes=32 cluster.compute.sleep_ranks=[3] cost.overlap_backward=true
  - >-
    algorithm=allreduce,sgp nodes=32 'cluster.compute.slow={3: 4.0}' cluster=10gbe_gloo,cloud_10g
  - algorithm=allreduce,sgp nodes=32 cluster.compute.sleep_ranks=[3] cluster=10gbe_gloo,cloud_10g
  - >-
    algorithm=allreduce,sgp nodes=32 cluster.compute.transient_probability=0.01 cluster.compute.transient_factor=4
    cluster=10gbe_gloo,cloud_10g
