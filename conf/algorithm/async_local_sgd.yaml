# Asynchronous Local SGD (Liu et al. 2024): workers push their changes to a server with delayed Nesterov momentum.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.async_local_sgd.AsyncLocalSGD
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
period: 8                  # H: local steps between pushes
outer_lr: 0.7
outer_momentum: 0.5        # mu; the paper's 0.9 needs small changes per round
early: 0.0                 # c, up to 1 / workers: the fraction of the momentum that is applied between its updates
