title: Methods that missed the target on text, with better settings
source: not in a paper
notes:
  - All methods use the learning rate that communication/tuning chose for local_sgd. It was not tuned again.
of: remedies_{scale}
target: {loss: 2.52}
table: {by: [method, workers], values: [loss, bytes_to_target, time_to_target_s], sort: loss}
common:
  virtual: seed=0,1,2 optimizer.lr=0.0125
virtual:
  - algorithm=allreduce nodes=1
  - algorithm=error_reset compression=sign,top_k,random_k
  - algorithm=diloco,streaming_diloco algorithm.outer_momentum=0.5 compression=int4
  - algorithm=slowmo algorithm.slow_momentum=0.3 algorithm.momentum=keep
