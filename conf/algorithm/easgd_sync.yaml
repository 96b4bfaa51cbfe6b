# EASGD, synchronous (Zhang et al. 2015): every worker has a copy of the centre.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.easgd.SyncEASGD
worker: gpu
tau: 4                     # steps between exchanges with the centre
beta: 0.9                  # how far the centre moves towards the workers (alpha x workers)
