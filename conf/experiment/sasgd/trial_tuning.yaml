title: Learning rates for the trial
source: not in the paper, which uses 0.01 for all methods (from the paper's text)
notes:
  - Each method and interval gets the same seven rates and a seed reserved for tuning, with one server on 10 Gbit/s. The
    runs are as long as those of sasgd/trial. The highest top-1, averaged over the run, wins, because the claim is judged
    by that. The table shows only the final top-1; scripts/choose_rates.py --trial prints the averages.
  - Rates are given per 256 images in one step; for a server, all images behind one push count (algorithm.lr_per).
table: {by: [method, lr], values: [top1]}
of: trial_tuning_{scale}
by: [algorithm, algorithm.T, algorithm.n_push, algorithm.tau]
common:
  virtual: optimizer=plain_sgd seed=100 optimizer.reference_lr=0.001,0.004,0.016,0.0625,0.125,0.25,0.5
virtual:
  - algorithm=sasgd algorithm.T=1
  - algorithm=sasgd algorithm.T=50
  - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
  - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
  - algorithm=eamsgd algorithm.tau=1
  - algorithm=eamsgd algorithm.tau=50
