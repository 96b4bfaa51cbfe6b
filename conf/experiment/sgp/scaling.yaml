title: Time per iteration by number of nodes
source: the Ethernet lines of Figures 1c and 1d; claims sgp-speed and sgp-scaling
notes:
  - As in the authors' code, D-PSGD takes its step before it averages, and two neighbours send one after the other.
  - virtual: The first figure shows the paper's own system, cluster=sgp_2018. The speed of AllReduce's additions is
      calibrated on the paper's 4 and 8 nodes. We knew the other times too when we made the model.
  - virtual: The second figure adds other systems, unless you type --where cluster=sgp_2018. The cluster cloud_10g models NCCL's ring over TCP; the others have
      ideal links and a ring. Communication does not overlap with the backward pass; sgp/assumptions varies that. The
      hollow markers of another panel are from the later SlowMo paper, on whose sgp with overlap=1 cost=resnet50_v100 is calibrated.
table: {by: [method, workers, cluster, cost], values: [iteration_time_s, samples_per_s, speedup, scaling_efficiency]}
figures:
  - {x: nodes, y: time_per_iteration, by: [algorithm], where: [cluster=sgp_2018], published: sgp}
  - {x: nodes, y: time_per_iteration, by: [method, cluster], published: [sgp, slowmo]}
common:
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1 nodes=4,8,16,32 seed=0,1,2
paper:
  - methods: &methods
      - algorithm=allreduce
      - algorithm=sgp topology.both_ways=true
      - algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true
    sizes: ["nodes=4,8,16,32 seed=0"]
timing:
  - methods: *methods
    sizes: ["nodes=4,8,16,32 seed=0"]
virtual:
  - algorithm=allreduce,sgp cluster=sgp_2018 cost=resnet50_v100_2018
  - algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true cluster=sgp_2018 cost=resnet50_v100_2018
  - costs: ["cost=resnet50_v100,resnet50_v100_fp32"]
    methods:
      - algorithm=allreduce,sgp
      - algorithm=dpsgd algorithm.order=adapt_then_combine
      - algorithm=sgp algorithm.overlap=1
      - algorithm=allreduce,sgp cluster=cloud_10g,infiniband_100g
laptop:
  - algorithm=allreduce,sgp nodes=1,2,4 seed=0 evaluation.every=18
