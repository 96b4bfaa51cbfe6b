# FedNova (Wang et al. 2020): FedAvg in which a client that takes more steps counts no more for that.
defaults:
  - fedavg
  - _self_

_target_: distsgd.algorithms.fedavg.FedNova
