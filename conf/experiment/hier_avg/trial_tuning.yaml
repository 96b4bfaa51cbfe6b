title: The learning rate for the trial
source: not in the paper, which uses 0.1 for all methods (from memory)
notes:
  - Each setting gets the same five rates and a seed reserved for tuning. The runs are as long as those of hier_avg/trial.
    One rate wins for all, by the highest top-1 averaged over the run and the five settings. The table shows only the
    final top-1; scripts/choose_rates.py --trial prints the averages.
table: {by: [method, lr], values: [top1]}
of: trial_tuning_{scale}
by: [nodes]
common:
  virtual: seed=100 optimizer.reference_lr=0.00625,0.0125,0.025,0.05,0.1
virtual:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8
  - algorithm=hier_avg algorithm.K1=8 algorithm.S=4 algorithm.K2=32
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32
  - algorithm=k_avg algorithm.period=16
