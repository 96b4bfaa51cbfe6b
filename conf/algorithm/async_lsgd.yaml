# LSGD, asynchronous (Teng et al. 2019): each worker is pulled towards those that last reported the lowest loss.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.lsgd.AsyncLSGD
worker: node
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
tau: 4                     # a worker's steps between pulls towards the local leader
global_tau: null           # a worker's steps between pulls towards the global leader; null: tau (the authors' code: 4 tau)
local_pull: 0.1            # lambda
global_pull: 0.1           # lambda_G
S: null                    # workers per group, with adjacent ranks; null: one group per node
