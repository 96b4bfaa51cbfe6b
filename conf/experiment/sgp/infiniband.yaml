title: AllReduce and SGP on InfiniBand
source: Table 2, and the InfiniBand lines of Figures 1c and 1d
notes:
  - The paper has five seeds on 4 and 16 nodes. It gives their largest deviation from the mean, and we the standard one.
  - paper: A run's settings do not say which network it used. If you also run on Ethernet, give these runs their own
      results_dir.
    timing: A run's settings do not say which network it used. If you also run on Ethernet, give these runs their own
      results_dir.
    virtual: The links are ideal, and nothing passes through the host, as with GPUDirect. Our GPUs are all equally fast, so the seeds take equally long.
    laptop: The processes share this machine, and use no network.
table: {by: [method, nodes], values: [top1, iteration_time_s, samples_per_s, training_time_s]}
figures:
  - {x: nodes, y: time_per_iteration, by: [algorithm], published: sgp_infiniband}
  - {x: nodes, y: samples_per_s, by: [algorithm], published: sgp_infiniband}
common:
  virtual: cluster=infiniband_100g cost=resnet50_v100_2018 problem.batched=true evaluation.every=12
paper: &paper
  - methods: [algorithm=allreduce, algorithm=sgp topology.both_ways=true]
    sizes: ["nodes=4,16 seed=range(5)", "nodes=8,32 seed=0"]
timing: *paper
virtual:
  - methods: ["algorithm=allreduce,sgp"]
    sizes: ["nodes=4 seed=range(5)", "nodes=8 seed=range(3)", "nodes=16 seed=range(5)", "nodes=32 seed=range(3)"]
laptop:
  - algorithm=allreduce,sgp nodes=2,4 seed=0,1,2 evaluation.every=3
