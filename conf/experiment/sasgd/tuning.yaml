title: Learning rates by method and interval
source: not in the paper, which uses 0.01 for all methods (from the paper's text)
notes:
  - Each method and interval gets the same grid and a seed reserved for tuning. Rates are tuned with 16 learners and
    reused for fewer. They are given per 256 images in one step; for a server, all images behind one push count
    (algorithm.lr_per).
  - At the virtual scale, rates are a factor of 4 apart below 0.0625 and a factor of 2 above it. Only downpour with
    n_push=50 has its best rate below 0.0625.
table: {by: [method, lr], values: [top1]}
of: tuning_{scale}
by: [algorithm, algorithm.T, algorithm.n_push, algorithm.tau]
common:
  virtual: optimizer=plain_sgd problem.batched=true seed=100 evaluation.every=12 optimizer.reference_lr=0.00025,0.001,0.004,0.016,0.0625,0.125,0.25,0.5,1
  laptop: optimizer=plain_sgd seed=100 evaluation.every=16 optimizer.reference_lr=0.5,1,2,4,8,16
virtual:
  - algorithm=allreduce nodes=1
  - methods:
      - &sasgd1 algorithm=sasgd algorithm.T=1
      - algorithm=sasgd algorithm.T=50
      - &downpour1 algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
      - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
      - &eamsgd1 algorithm=eamsgd algorithm.tau=1
      - algorithm=eamsgd algorithm.tau=50
    learners: [nodes=16]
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
