title: Accuracy by epoch and time, by learners p and interval T
source: figures (recalled; unverified); claims sasgd-better and sasgd-downpour from the abstract
notes:
  - The paper's second dataset, IBM's NLC-F, is not public, so its results are not reproduced. The smaller scales use
    only images (Fashion-MNIST and the digits).
  - Downpour pushes and fetches every T steps, and its server takes plain SGD steps. EAMSGD communicates with its centre
    every T steps.
  - SGD on one learner is evaluated every 32 steps and 16 learners every 8 steps, so the time to reach a target is known
    closely.
  - EAMSGD's momentum is 0.99 at scale=paper, as in its authors' code, and 0.9 in the short runs of the other scales.
    This paper's value is unknown.
table: {by: [method, workers], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.8
figures:
  - {x: epoch, where: ["workers=1,2"]}
  - {x: epoch, where: ["workers=1,4"]}
  - {x: epoch, where: ["workers=1,8"]}
  - {x: epoch, where: ["workers=1,16"]}
  - {x: time, where: ["workers=1,2"]}
  - {x: time, where: ["workers=1,4"]}
  - {x: time, where: ["workers=1,8"]}
  - {x: time, where: ["workers=1,16"]}
common:
  paper: optimizer=plain_sgd seed=0,1,2
  virtual: optimizer=plain_sgd problem.batched=true evaluation.own=end seed=0,1,2,3,4
  laptop: optimizer=plain_sgd seed=0,1,2 evaluation.every=2
paper:
  - algorithm=allreduce nodes=1
  - methods:
      - &sasgd1 algorithm=sasgd algorithm.T=1
      - &sasgd50 algorithm=sasgd algorithm.T=50
      - &downpour1 algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
      - &downpour50 algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
      - algorithm=eamsgd algorithm.tau=1 algorithm.delta=0.99
      - algorithm=eamsgd algorithm.tau=50 algorithm.delta=0.99
    learners: ["nodes=2,4,8,16"]
virtual:
  - algorithm=allreduce nodes=1 evaluation.every=0.025
  - methods:
      - *sasgd1
      - *sasgd50
      - *downpour1
      - *downpour50
      - &eamsgd1 algorithm=eamsgd algorithm.tau=1
      - algorithm=eamsgd algorithm.tau=50
    learners: ["nodes=4,16 evaluation.every=0.1"]
laptop:
  - algorithm=allreduce nodes=1
  - methods:
      - *sasgd1
      - algorithm=sasgd algorithm.T=8
      - *downpour1
      - algorithm=downpour algorithm.n_push=8 algorithm.n_fetch=8
      - *eamsgd1
      - algorithm=eamsgd algorithm.tau=8
    learners: [nodes=4]
