# MuLoCo (Therien et al. 2025): DiLoCo with Muon inside.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_muon

_target_: distsgd.algorithms.diloco.DiLoCo
worker: gpu
period: 8                  # H: inner steps in a round
momentum: keep             # the inner optimizer's state at the end of a round: keep | reset
outer_lr: 0.7
outer_momentum: 0.8
nesterov: true
outer_beta2: null          # if set, the outer optimizer is Adam; null: SGD
outer_eps: 0.1
dropped: 0.0
present: null
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
