# K-AVG (Zhou & Cong 2018): K local steps, then all average their parameters; Local SGD under another name.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.local_sgd.LocalSGD
worker: gpu
period: 8                  # K
momentum: keep             # the local optimizer's state at an average: keep | reset
