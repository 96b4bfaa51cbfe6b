# FedAvg (McMahan et al. 2017): local steps, then a mean that is weighted by the clients' samples.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.federated.FedAvg
worker: gpu
period: 8                  # K: local steps in a round
momentum: keep             # the local optimizer's state after a round: keep | reset; with `clients`, always reset
weighted: true             # weigh each client by its samples
global_rate: 1.0           # the server's step along the mean change
