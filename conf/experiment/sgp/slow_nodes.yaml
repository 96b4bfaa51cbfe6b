title: Slow nodes and slow links
source: not in the paper; our own test beside the claim sgp-latency
notes:
  - The latency of 5 ms is 100 times that of the other runs. The slow GPU takes 4 times as long per gradient. With
    random stragglers, 1 gradient in 100 takes 4 times as long. The sleeping GPU comes from the code of Jin et al. 2016.
  - This study does not slow down real nodes. scale=paper is the paper's plain setting, so run it on a cluster that has
    a slow node. scale=laptop simulates 4 nodes.
table: {values: [iteration_time_s, wait_share]}
common:
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1 nodes=32 seed=0,1,2
  laptop: >-
    launcher=simulated cluster=10gbe cost=resnet50_v100 cost.overlap_backward=false problem=none batch_size=32 epochs=1
    problem.train_samples=12800 nodes=4 seed=0,1,2
paper: &paper
  - algorithm=allreduce,sgp nodes=32 seed=0
timing: *paper
virtual:
  - costs: ["cost=resnet50_v100,resnet50_v100_fp32"]
    trouble: &lines
      - algorithm=allreduce,sgp
      - algorithm=allreduce,sgp cluster.inter.latency_s=0.005
      - "algorithm=allreduce,sgp 'cluster.compute.slow={3: 4.0}'"
      - algorithm=allreduce,sgp cluster.compute.sleep_ranks=[3]
      - algorithm=allreduce,sgp cluster.compute.transient_probability=0.01 cluster.compute.transient_factor=4
laptop: *lines
