# EAMSGD (Zhang et al. 2015): EASGD with momentum, in the authors' form. The optimizer must have none.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: plain_sgd

_target_: distsgd.algorithms.easgd.EASGD
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
lr_per: worker_batch       # the linear-scaling rule counts a worker's batch: the momentum delta lengthens the steps
tau: 10                    # a worker's steps between exchanges with the centre
beta: 0.9                  # alpha x workers
delta: 0.9                 # momentum (the paper: 0.99; a run of ten epochs is too short for that)
