# Median (Yin et al. 2018): FedAvg whose server takes the median change of each entry.
defaults:
  - trimmed_mean
  - _self_

_target_: distsgd.algorithms.fedavg.TrimmedMean
trimmed: 0.5
