title: Steps to an error of 1e-6 on heterogeneous quadratics
source: Figure 2 of RelaySGD (Vogels et al. 2021), by the authors' code
notes:
  - The authors have ten seeds. We have three, and one on 96 workers.
  - Three of their rows are left out to save time. They are gradient tracking on 96 workers, except on the tree with heterogeneity 1.
  - AllReduce has no graph, so one row stands for their two. Their SGP averages twice in each step.
  - The search for gradient tracking begins at 0.1, because at larger rates it creeps towards the optimum for long.
  - Gradient tracking is evaluated every 10 steps, and the others after each step.
beside: relaysgd
common:
  virtual: optimizer.lr=tune
virtual:
  - method: [algorithm=gradient_tracking evaluation.every_steps=10 tuning.start=0.1]
    graphs:
      - topology=tree topology.root_children=1 nodes=96 seed=0 problem.heterogeneity=1
      - topology=tree topology.root_children=1 nodes=6,24 seed=0,1,2 problem.heterogeneity=0.01,1
      - topology=ring nodes=6,24 seed=0,1,2 problem.heterogeneity=0.01,1
  - methods:
      - algorithm=relaysgd topology=chain
      - algorithm=relaysgd topology=tree topology.root_children=1
      - algorithm=d2 topology=ring
      - algorithm=sgp algorithm.rounds=2
      - algorithm=allreduce
    sizes: ["nodes=96 seed=0", "nodes=6,24 seed=0,1,2"]
    problems: ["problem.heterogeneity=0.01,1"]
  - algorithm=sgp algorithm.rounds=2 nodes=4,8,16,32,64 seed=0,1,2 problem.heterogeneity=0.01,1
