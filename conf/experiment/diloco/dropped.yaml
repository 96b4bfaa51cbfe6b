title: Dropped outer gradients
source: figure of dropped outer gradients (from the paper's text)
table: {by: [method], values: [loss, bits_per_byte]}
figures:
  - {x: step, y: loss, by: [method]}
common:
  paper: algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 seed=0
  virtual: algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 seed=0,1,2
  laptop: algorithm=allreduce_then_diloco algorithm.after_steps=80 algorithm.then.period=10 seed=0,1,2
paper:
  - algorithm.then.dropped=0,0.1,0.3,0.5
virtual:
  - algorithm.then.dropped=0.0,0.5
laptop:
  - algorithm.then.dropped=0.0,0.5
