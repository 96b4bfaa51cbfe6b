title: Contention, lagging and failing processors under other assumptions about the cluster
source: not in the paper; our own tests jin-server and jin-failures are also shown under each assumption
notes:
  - The cluster 10gbe_gloo uses the link efficiency that gloo reached at 0.5 and 1 Gbit/s on 2 and 4 hosts
    (results/simulator/link_efficiency.txt). Only all-reduce can overlap communication with the backward pass.
  - The cluster cloud_10g models NCCL over TCP, with one ring through all GPUs.
table: {by: [method, nodes, cost, cluster, failures, settings], values: [iteration_time_s, wait_share]}
common:
  virtual: >-
    problem=none seed=0,1,2 epochs=1 batch_size=32 problem.train_samples=122880
    cost=resnet50_v100,resnet50_v100_fp32
virtual:
  - algorithm=allreduce nodes=8,128
  - methods:
      - &allreduce algorithm=allreduce cost.overlap_backward=false
      - algorithm=easgd algorithm.tau=1 algorithm.budget=equal
      - algorithm=async_sgd,gossip_pull algorithm.budget=equal
    sizes: ["nodes=8,128"]
    clusters: ["cluster=10gbe_gloo,cloud_10g", cluster.compute.distribution=lognormal, "cluster.compute.sleep_ranks=[3]"]
  - methods: [nodes=16 sampling=global_batches algorithm=allreduce]
    trouble: &trouble
      - "'cluster.compute.slow=null,{3: 4.0}'"
      - "cluster.compute.sleep_ranks=[3]"
      - "failures.timeout_s=120 'failures.plan=[{worker: 3, dies_at_s: 10, returns_at_s: 40}]'"
  - methods: [*allreduce, "algorithm=gossip_pull,gossip_push algorithm.comm_interval=1"]
    sizes: [nodes=16 sampling=global_batches]
    clusters: ["cluster=10gbe_gloo,cloud_10g", cluster.compute.distribution=lognormal]
    trouble: *trouble
