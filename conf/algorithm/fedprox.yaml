# FedProx (Li et al. 2020): FedAvg with a proximal term.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.federated.FedProx
worker: gpu
period: 8                  # K: local steps in a round
momentum: keep             # the local optimizer's state after a round: keep | reset; with `clients`, always reset
weighted: true             # weigh each client by its samples
global_rate: 1.0           # the server's step along the mean change
mu: 0.01                   # the weight of the proximal term
