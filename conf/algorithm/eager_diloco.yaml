# Eager updates (Kale et al. 2025): DiLoCo that keeps training while its outer gradients are sent.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.eager_diloco.EagerDiLoCo
worker: gpu
period: 8                  # H: inner steps in a round
momentum: keep             # the inner optimizer's state at the end of a round: keep | reset
outer_lr: 0.4
outer_momentum: 0.5        # DiLoCo's 0.9 needs small changes per round, because the mean is one round old
nesterov: true
eager: true                # a worker's own part of the outer gradient is fresh; false: all of it is a round old
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
