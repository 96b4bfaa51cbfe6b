title: Learning rates by method
source: not in the paper, which uses one learning rate for all methods
notes:
  - Each method gets the same grid and a seed reserved for tuning.
table: {by: [method, lr], values: [loss]}
of: tuning_{scale}
common:
  virtual: seed=100 evaluation.every_steps=640 optimizer.lr=0.005,0.01,0.02
  laptop: seed=100 evaluation.every_steps=320 optimizer.lr=0.005,0.01,0.02
virtual:
  - algorithm=allreduce
  - algorithm=allreduce_then_diloco,allreduce_then_noloco,post_local_sgd algorithm.after_steps=160 algorithm.then.period=20
laptop:
  - algorithm=allreduce
  - algorithm=allreduce_then_diloco,post_local_sgd algorithm.after_steps=80 algorithm.then.period=10
