title: Time per iteration on the paper's system and on today's
source: claims sgp-speed, sgp-scaling, sgp-latency, sgp-overlap and sgp-budget; we chose the slowdowns
notes:
  - The cluster sgp_2018 is the paper's system. The speed of its additions is calibrated on the paper's 4 and 8 nodes.
  - The paper's InfiniBand is the cluster infiniband_100g. On today's system only the links change, to 100 Gbit/s.
  - The cluster cloud_10g with A100 GPUs is today's system. Its all-reduce overlaps with the backward pass.
table: {by: [method, nodes, cluster, settings], values: [iteration_time_s, wait_share]}
common:
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1 seed=0,1,2
virtual:
  - systems: &systems
      - cluster=sgp_2018 cost=resnet50_v100_2018
      - cluster=cloud_10g cost=resnet50_a100_fp16 cost.overlap_backward=true
    methods: &both ["algorithm=allreduce,sgp"]
    trouble:
      - nodes=4,32
      - nodes=32 cluster.inter.latency_s=0.005
      - "nodes=32 'cluster.compute.slow={3: 4.0}'"
      - nodes=32 cluster.compute.sleep_ranks=[3]
      - nodes=32 cluster.compute.transient_probability=0.01 cluster.compute.transient_factor=4
  - infiniband:
      - nodes=32 cluster=infiniband_100g cost=resnet50_v100_2018
      - >-
        nodes=32 cluster=cloud_10g cost=resnet50_a100_fp16 cost.overlap_backward=true cluster.inter.bandwidth=1.25e10
        cluster.inter.latency_s=2.0e-6
    methods: *both
  - systems: *systems
    methods:
      - algorithm=sgp nodes=16
      - algorithm=osgp algorithm.merge=exact nodes=16,32
      - algorithm=adpsgd algorithm.random_neighbour=true nodes=16
