title: Loss against communication
source: main table and figure, and the figure that varies H (from the paper's text)
notes:
  - virtual: All methods begin with 160 synchronous steps. The paper begins with a single worker, whose batch is an
      eighth of ours. H=20 stands in for the paper's H=500.
table: {by: [method, workers, epochs], values: [loss, bits_per_byte, iteration_time_s, bytes_sent, tokens]}
figures:
  - {x: step, y: loss, by: [method], where: ["nodes=4,8"]}
  - {x: bytes_sent, y: loss, by: [method], where: ["nodes=4,8"]}
  - {x: time, y: loss, by: [method], where: ["nodes=4,8"]}
paper:
  - algorithm=allreduce nodes=1 seed=0
  - algorithm=allreduce nodes=1 steps=704000 seed=0
  - algorithm=allreduce seed=0
  - algorithm=allreduce_then_diloco algorithm.after_steps=24000 algorithm.then.period=50,100,250,500,1000,2000 seed=0
virtual:
  - algorithm=allreduce nodes=1 seed=0,1,2
  - algorithm=allreduce nodes=1 steps=5120 evaluation.every_steps=640 schedule.warmup_steps=256 seed=0
  - algorithm=allreduce seed=0,1,2
  - algorithm=allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=10,20,40 seed=0,1,2
  - algorithm=post_local_sgd,allreduce_then_noloco algorithm.after_steps=160 algorithm.then.period=20 seed=0,1,2
laptop:
  - algorithm=allreduce seed=0,1,2
  - algorithm=allreduce_then_diloco algorithm.after_steps=80 algorithm.then.period=10,40 seed=0,1,2
  - algorithm=post_local_sgd algorithm.after_steps=80 algorithm.then.period=10 seed=0,1,2
