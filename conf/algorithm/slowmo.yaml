# SlowMo over Local SGD (Wang et al. 2020): a slow momentum step after each round.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.slowmo.SlowMo
worker: gpu
period: 12                 # tau: steps of the base method in a round
momentum: reset            # the base optimizer's state after a round: reset (the paper's for SGD) | keep (for Adam)
slow_lr: 1.0               # alpha
slow_momentum: 0.7         # beta
base:                      # the base method
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
