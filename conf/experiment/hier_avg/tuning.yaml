title: Learning rates by method and intervals
source: not in the paper, which uses 0.1 for all methods (from memory)
notes:
  - Each method, interval and group size gets the same grid and a seed reserved for tuning.
table: {by: [method, lr], values: [top1]}
of: tuning_{scale}
by: [algorithm, algorithm.K1, algorithm.K2, algorithm.S]
common:
  virtual: problem.batched=true seed=100 evaluation.every=12 optimizer.reference_lr=0.025,0.05,0.1,0.2,0.4,0.8
  laptop: seed=100 optimizer.reference_lr=1,2,4,8,16
virtual:
  - methods: [algorithm=hier_avg]
    intervals:
      - algorithm.K1=4 algorithm.S=4 algorithm.K2=8
      - algorithm.K1=4 algorithm.S=4 algorithm.K2=16
      - algorithm.K1=4 algorithm.S=4 algorithm.K2=32
      - algorithm.K1=8 algorithm.S=4 algorithm.K2=32
      - algorithm.K1=16 algorithm.S=4 algorithm.K2=32
      - algorithm.K1=4 algorithm.S=2 algorithm.K2=32
      - algorithm.K1=4 algorithm.S=8 algorithm.K2=32
  - algorithm=k_avg algorithm.period=16
laptop:
  - methods: [algorithm=hier_avg]
    intervals:
      - algorithm.K1=2 algorithm.S=2 algorithm.K2=4
      - algorithm.K1=2 algorithm.S=2 algorithm.K2=8
      - algorithm.K1=2 algorithm.S=2 algorithm.K2=16
      - algorithm.K1=1 algorithm.S=2 algorithm.K2=8
      - algorithm.K1=4 algorithm.S=2 algorithm.K2=8
      - algorithm.K1=2 algorithm.S=1 algorithm.K2=8
      - algorithm.K1=2 algorithm.S=4 algorithm.K2=8
  - algorithm=k_avg algorithm.period=8
