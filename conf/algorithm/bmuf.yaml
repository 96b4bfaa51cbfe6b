# BMUF (Chen & Huo 2016): block momentum on the average of local steps.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.bmuf.BMUF
worker: gpu
period: 8                  # local steps in a round
momentum: reset            # the local optimizer's state at the end of a round: keep (may diverge with a high block_momentum) | reset
block_momentum: null       # eta; null: 1 - 1/N
block_lr: 1.0              # zeta
nesterov: false            # true: begin the next round at the look-ahead point
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
