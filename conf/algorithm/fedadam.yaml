# FedAdam (Reddi et al. 2021): FedAvg whose server takes Adam's step.
defaults:
  - fedavg
  - _self_

_target_: distsgd.algorithms.fedavg.FedAdam
global_rate: 0.01          # the server's learning rate
beta1: 0.9                 # the decay of the mean change
beta2: 0.99                # the decay of its square
eps: 0.001                 # the paper's tau
