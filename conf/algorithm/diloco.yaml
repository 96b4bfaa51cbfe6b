# DiLoCo (Douillard et al. 2023): inner AdamW, outer Nesterov SGD along the workers' mean change.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.diloco.DiLoCo
worker: gpu
period: 8                  # H: inner steps in a round (the paper: 500)
momentum: keep             # the inner optimizer's state at the end of a round: keep | reset
outer_lr: 0.7
outer_momentum: 0.9        # mu
nesterov: true
outer_beta2: null          # if set, the outer optimizer is Adam, with outer_momentum as beta1; null: SGD
outer_eps: 0.1             # the outer Adam's epsilon
dropped: 0.0               # probability that a worker's outer gradient is lost; it then keeps its own model
present: null              # [first step, number of workers] pairs, such as [[0,4],[240,8]]; null: all
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
