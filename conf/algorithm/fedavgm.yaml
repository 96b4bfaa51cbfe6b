# FedAvgM (Hsu et al. 2019): FedAvg whose server has momentum.
defaults:
  - fedavg
  - _self_

_target_: distsgd.algorithms.fedavg.FedAvgM
beta: 0.9                  # the server's momentum
