# Downpour SGD (Dean et al. 2012): workers push gradients to a parameter server, which takes Adagrad steps.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: adagrad

_target_: distsgd.algorithms.downpour.Downpour
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
lr_per: worker_batch       # the server takes a step with each push: the linear-scaling rule counts a worker's batch
n_push: 4                  # steps between pushes
n_fetch: 4                 # steps between fetches
