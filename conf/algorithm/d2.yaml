# D² (Tang et al. 2018): gossip for workers with different data; it corrects each step by the one before.
defaults:
  - override /topology@_global_.topology: ring     # it needs a symmetric matrix with no eigenvalue below -1/3

_target_: distsgd.algorithms.d2.D2
worker: node
lazy: false                # true: mix with (W + I) / 2, which suits any symmetric matrix; chosen where D² needs it
