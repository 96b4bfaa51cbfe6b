# Learning rates per 256 images, by scale and method. Written by scripts/choose_rates.py; do not edit.
laptop:
  algorithm=allreduce: 8.0
  algorithm=downpour algorithm.n_push=1: 4.0
  algorithm=downpour algorithm.n_push=8: 2.0
  algorithm=eamsgd algorithm.tau=1: 2.0
  algorithm=eamsgd algorithm.tau=8: 0.5
  algorithm=sasgd algorithm.T=1: 4.0
  algorithm=sasgd algorithm.T=8: 4.0
trial_virtual:
  algorithm=downpour algorithm.n_push=1: 0.25
  algorithm=downpour algorithm.n_push=50: 0.001
  algorithm=eamsgd algorithm.tau=1: 0.5
  algorithm=eamsgd algorithm.tau=50: 0.25
  algorithm=sasgd algorithm.T=1: 0.25
  algorithm=sasgd algorithm.T=50: 0.125
virtual:
  algorithm=allreduce: 0.5
  algorithm=downpour algorithm.n_push=1: 0.125
  algorithm=downpour algorithm.n_push=50: 0.001
  algorithm=eamsgd algorithm.tau=1: 0.125
  algorithm=eamsgd algorithm.tau=50: 0.125
  algorithm=sasgd algorithm.T=1: 0.25
  algorithm=sasgd algorithm.T=50: 0.125
