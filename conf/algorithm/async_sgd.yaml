# Asynchronous SGD with a parameter server (Jin et al. 2016): Downpour that pushes and fetches with every step.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.downpour.Downpour
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
lr_per: worker_batch       # the server takes a step with each push: the linear-scaling rule counts a worker's batch
n_push: 1
n_fetch: 1
