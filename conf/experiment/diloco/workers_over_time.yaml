title: Workers that come and go
source: figure of the number of workers over time (from the paper's text)
notes:
  - virtual: Four of the eight nodes leave after the synchronous steps and either stay away or return halfway through
      the remaining steps. In another case they leave only at that halfway point. The other nodes continue, and a
      returning node starts from their model.
    paper: Absent workers still compute, but their results are discarded. All workers take part in the synchronous steps
      at the start.
    laptop: Absent workers still compute, but their results are discarded. All workers take part in the synchronous
      steps at the start.
table: {by: [method, failures.plan], values: [loss, bits_per_byte]}
figures:
  - {x: step, y: loss, by: [method, settings]}
common:
  paper: algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=500 seed=0
  virtual: algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20 seed=0,1,2
  laptop: algorithm=allreduce_then_diloco algorithm.after_steps=80 algorithm.then.period=10 seed=0,1,2
paper:
  - algorithm.then.present=null,[[0,4]],[[0,4],[32000,8]],[[0,8],[32000,4]]
virtual:
  - failures.plan=[]
  - "failures.collective=continue 'failures.plan=[{node: [4, 5, 6, 7], dies_at_s: 279}]'"
  - "failures.collective=continue 'failures.plan=[{node: [4, 5, 6, 7], dies_at_s: 279, returns_at_s: 304}]'"
  - "failures.collective=continue 'failures.plan=[{node: [4, 5, 6, 7], dies_at_s: 304}]'"
laptop:
  - algorithm.then.present=null,[[0,2],[120,4]]
