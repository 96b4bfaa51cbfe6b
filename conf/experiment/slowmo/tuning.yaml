title: Learning rates by method
source: not in the paper, whose learning rates are unverified
notes:
  - Each method gets the same grid and a seed reserved for tuning.
table: {by: [method, lr], values: [top1]}
of: tuning_{scale}
common:
  virtual: problem.batched=true seed=100 evaluation.every=16 optimizer.reference_lr=0.00625,0.0125,0.025,0.05,0.1,0.2
  laptop: seed=100 evaluation.every=16 optimizer.reference_lr=0.05,0.1,0.2,0.4,0.8,1.6
virtual:
  - algorithm=allreduce,sgp,osgp,slowmo,slowmo_sgp,slowmo_osgp
  - algorithm=local_sgd algorithm.period=12
laptop:
  - algorithm=allreduce,sgp,slowmo,slowmo_sgp
  - algorithm=local_sgd algorithm.period=12
