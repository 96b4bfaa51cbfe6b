# NoLoCo (Kolehmainen et al. 2025): DiLoCo in random pairs instead of among all.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.noloco.NoLoCo
worker: gpu
period: 8                  # H: inner steps in a round (the paper: 50)
momentum: keep             # the inner optimizer's state at the end of a round: keep | reset
outer_momentum: 0.5        # a
outer_lr: 0.7              # b
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
