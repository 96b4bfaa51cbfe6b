title: Epoch time, its breakdown and speed-up, by learners p and interval T
source: figures (recalled; unverified); claims sasgd-amortise and sasgd-better from the abstract
notes:
  - The parameter server runs on the node of worker 0 and shares its link.
table: {by: [method, nodes], values: [epoch_time_s, compute_share, wait_share, speedup, scaling_efficiency]}
figures:
  - {x: nodes, y: time_per_iteration, by: [method]}
  - {x: nodes, y: speedup, by: [method]}
  - {x: nodes, y: time_split, by: [method], where: [algorithm=downpour]}
  - {x: nodes, y: time_split, by: [method], where: [algorithm=eamsgd]}
  - {x: nodes, y: time_split, by: [method], where: [algorithm=sasgd]}
common:
  paper: optimizer=plain_sgd seed=0
  timing: optimizer=plain_sgd seed=0
  virtual: problem=none epochs=1 batch_size=64 problem.train_samples=512000 seed=0,1,2
  laptop: optimizer=plain_sgd epochs=2 seed=0 evaluation.every=2
paper: &paper
  - algorithm=allreduce nodes=1
  - methods:
      - &sasgd1 algorithm=sasgd algorithm.T=1
      - &sasgd50 algorithm=sasgd algorithm.T=50
      - &downpour1 algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
      - &downpour50 algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
      - algorithm=eamsgd algorithm.tau=1 algorithm.delta=0.99
      - algorithm=eamsgd algorithm.tau=50 algorithm.delta=0.99
    learners: &learners ["nodes=1,2,4,8,16"]
timing: *paper
virtual:
  - algorithm=allreduce nodes=1
  - methods:
      - *sasgd1
      - *sasgd50
      - *downpour1
      - *downpour50
      - &eamsgd1 algorithm=eamsgd algorithm.tau=1
      - algorithm=eamsgd algorithm.tau=50
    learners: *learners
laptop:
  - algorithm=allreduce nodes=1
  - methods:
      - *sasgd1
      - algorithm=sasgd algorithm.T=8
      - *downpour1
      - algorithm=downpour algorithm.n_push=8 algorithm.n_fetch=8
      - *eamsgd1
      - algorithm=eamsgd algorithm.tau=8
    learners: ["nodes=1,2,4"]
