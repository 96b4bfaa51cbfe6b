title: Time to a loss of 2.0 on four machines with 1 Gbit/s links
source: not in a paper
notes:
  - All runs use the same learning rate, 0.0125. It was not tuned for each method.
of: headline_{scale}
target: {loss: 2.0}
table: {by: [method, workers], values: [time_to_target_s, bytes_to_target, loss], sort: time_to_target_s}
common:
  virtual: seed=0,1,2 optimizer.lr=0.0125
virtual:
  - algorithm=allreduce nodes=1
  - algorithm=allreduce compression=none,power_sgd
  - algorithm=diloco algorithm.period=50 algorithm.outer_momentum=0.5
  - algorithm=streaming_diloco algorithm.period=30 algorithm.overlap=8 compression=int4
