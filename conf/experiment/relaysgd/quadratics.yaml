title: Steps to an error of 1e-6 on heterogeneous quadratics
source: Figure 2 of RelaySGD (Vogels et al. 2021), by the authors' code
notes:
  - AllReduce has no graph, so one row stands for their two. Their SGP averages twice in each step.
  - The search for gradient tracking begins at 0.1, because at larger rates it creeps towards the optimum for long.
  - Gradient tracking is evaluated every 10 steps, and the others after each step.
beside: relaysgd
common:
  virtual: optimizer.lr=tune seed=range(0,10) problem.heterogeneity=0.01,1
virtual:
  - methods:
      - algorithm=gradient_tracking topology=tree topology.root_children=1 evaluation.every_steps=10 tuning.start=0.1
      - algorithm=gradient_tracking topology=ring evaluation.every_steps=10 tuning.start=0.1
      - algorithm=relaysgd topology=chain
      - algorithm=relaysgd topology=tree topology.root_children=1
      - algorithm=d2 topology=ring
      - algorithm=sgp algorithm.rounds=2
      - algorithm=allreduce
    sizes: ["nodes=6,24,96"]
  - algorithm=sgp algorithm.rounds=2 nodes=4,8,16,32,64
