title: The final accuracy of an MLP, with seeds that were fixed in advance
source: not in the paper; shown beside claim sasgd-better, whose verdict rests on sasgd/trial
notes:
  - Seeds 0 to 4 of sasgd/accuracy were the pilot. For an interval narrower than the pilot's effect or 0.4 points, their
    spread asks for 43 seeds against Downpour and 87 against EAMSGD with T=1, and for 4 and 26 with T=50. We limited
    those with T=1 to 16, because a run takes 18 s.
table: {by: [method], values: [top1]}
common:
  virtual: optimizer=plain_sgd problem.batched=true evaluation.own=end nodes=16 evaluation.every=12
virtual:
  - algorithm=sasgd algorithm.T=1 seed=range(20,36)
  - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1 seed=range(20,36)
  - algorithm=eamsgd algorithm.tau=1 seed=range(20,36)
  - algorithm=sasgd algorithm.T=50 seed=range(20,46)
  - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50 seed=range(20,24)
  - algorithm=eamsgd algorithm.tau=50 seed=range(20,46)
