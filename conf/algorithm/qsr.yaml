# QSR (Gu et al. 2024): Local SGD whose rounds of steps grow as the learning rate falls.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.qsr.QSR
worker: gpu
period: 4                  # H0: the shortest round; with problem=none every round has this length
momentum: keep             # the local optimizer's state at an average: keep | reset
growth: 0.02               # a: a round has (a / lr)^2 steps, but H0 while the learning rate rises; 0: Local SGD
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
