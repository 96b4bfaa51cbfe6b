title: Steps to an error of 1e-6 on heterogeneous quadratics
source: Figure 2 of RelaySGD (Vogels et al. 2021), by the authors' code
notes:
  - The authors have ten seeds. We have three, and one for gradient tracking on 96 workers.
  - Two of their rows are left out to save time, those of gradient tracking on 96 workers with heterogeneity 0.01.
  - AllReduce has no graph, so one row stands for their two. Their SGP averages twice in each step.
target: {loss: 5.0e-7}
table: {by: [method, topology, problem.heterogeneity, nodes], values: [iterations]}
common:
  virtual: optimizer.lr=tune
virtual:
  - methods:
      - algorithm=allreduce nodes=6,24,96
      - algorithm=d2 topology=ring nodes=6,24,96
      - algorithm=relaysgd topology=chain nodes=6,24,96
      - algorithm=relaysgd topology=tree topology.root_children=1 nodes=6,24,96
      - algorithm=sgp algorithm.rounds=2 nodes=4,6,8,16,24,32,64,96
      - algorithm=gradient_tracking topology=ring nodes=6,24 evaluation.every_steps=10
      - algorithm=gradient_tracking topology=tree topology.root_children=1 nodes=6,24 evaluation.every_steps=10
    problems: ["problem.heterogeneity=0.01,1 seed=0,1,2"]
  - graphs: [topology=ring, topology=tree topology.root_children=1]
    largest: [algorithm=gradient_tracking nodes=96 evaluation.every_steps=10 problem.heterogeneity=1 seed=0]
