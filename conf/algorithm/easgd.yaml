# EASGD, asynchronous, with the centre on a parameter server (Zhang et al. 2015; beta as in Jin et al. 2016). It takes the
# momentum of its optimizer: Zhang et al. use none (optimizer=plain_sgd); Jin et al.'s form is eamsgd.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.easgd.EASGD
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
tau: 4                     # a worker's steps between exchanges with the centre
beta: 0.8                  # alpha x workers
delta: 0.0                 # momentum of EAMSGD
