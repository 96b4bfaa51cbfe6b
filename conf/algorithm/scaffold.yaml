# SCAFFOLD (Karimireddy et al. 2020): FedAvg with control variates against the clients' drift.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.federated.Scaffold
worker: gpu
period: 8                  # K: local steps in a round
momentum: keep             # the local optimizer's state after a round: keep | reset; with `clients`, always reset
weighted: false            # weigh each client by its samples
global_rate: 1.0           # the server's step along the mean change
