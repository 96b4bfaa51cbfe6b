# Local SGD (Stich 2019): local steps, then all average their parameters.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.local_sgd.LocalSGD
worker: gpu
period: 8                  # H: local steps between averages
momentum: keep             # the local optimizer's state at an average: keep | reset
base:                      # the method that takes the local steps
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
