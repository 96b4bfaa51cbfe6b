title: Loss on text against tokens, bytes and time
source: not in a paper
notes:
  - All methods begin with 160 synchronous steps, and then use H=20.
table: {by: [method, settings], values: [loss, bits_per_byte, iteration_time_s, bytes_sent]}
figures:
  - {x: tokens, y: loss, by: [method], where: [cluster.inter.bandwidth=1.25e+8]}
  - {x: bytes_sent, y: loss, by: [method], where: [cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: loss, by: [method], where: [cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: loss, by: [method], where: [cluster.inter.bandwidth=1.25e+7]}
common:
  virtual: seed=0,1,2
virtual:
  - links: [cluster.inter.bandwidth=1.25e+8, cluster.inter.bandwidth=1.25e+7]
    methods:
      - algorithm=allreduce
      - algorithm=allreduce_then_sgp algorithm.after_steps=160
      - algorithm=post_local_sgd,allreduce_then_diloco algorithm.after_steps=160 algorithm.then.period=20
