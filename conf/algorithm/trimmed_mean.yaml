# Trimmed mean (Yin et al. 2018): FedAvg whose server drops the extreme changes of each entry.
defaults:
  - fedavg
  - _self_

_target_: distsgd.algorithms.fedavg.TrimmedMean
weighted: false
trimmed: 0.25              # the share of the round's clients that is dropped at each end
