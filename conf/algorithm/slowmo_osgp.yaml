# SlowMo over overlap SGP (Wang et al. 2020).
defaults:
  - override /topology@_global_.topology: one_peer_exponential

_target_: distsgd.algorithms.slowmo.SlowMo
worker: node
period: 48                 # tau: steps of the base method in a round
momentum: reset            # the base optimizer's state after a round: reset (the paper's for SGD) | keep (for Adam)
slow_lr: 1.0               # alpha
slow_momentum: 0.7         # beta
base:
  _target_: distsgd.algorithms.sgp.SGP
  overlap: 1
  merge: arrived
  biased: false
