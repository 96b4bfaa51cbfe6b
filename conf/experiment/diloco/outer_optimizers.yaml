title: Outer optimizers
source: figure of outer optimizers (from the paper's text)
notes:
  - SGD with an outer learning rate of 1 is Local SGD. The outer learning rates for momentum and Adam, and Adam's
    epsilon of 0.1, are unverified.
table: {by: [method], values: [loss, bits_per_byte]}
figures:
  - {x: step, y: loss, by: [method]}
paper:
  - algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 seed=0
  - algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 algorithm.then.nesterov=false algorithm.then.outer_lr=0.3 seed=0
  - algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 algorithm.then.outer_beta2=0.95 algorithm.then.outer_lr=0.3 seed=0
  - algorithm=post_local_sgd algorithm.after_steps=24000 algorithm.then.period=500 seed=0
virtual:
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 seed=0,1,2
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 algorithm.then.nesterov=false algorithm.then.outer_lr=0.3 seed=0,1,2
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 algorithm.then.outer_beta2=0.95 algorithm.then.outer_lr=0.3 seed=0,1,2
  - algorithm=post_local_sgd algorithm.after_steps=160 algorithm.then.period=20 seed=0,1,2
laptop:
  - algorithm=allreduce_then_diloco algorithm.after_steps=80 algorithm.then.period=10 seed=0,1,2
  - algorithm=post_local_sgd algorithm.after_steps=80 algorithm.then.period=10 seed=0,1,2
