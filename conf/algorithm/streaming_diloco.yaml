# Streaming DiLoCo (Douillard et al. 2025): DiLoCo that sends one fragment at a time while training continues.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.streaming_diloco.StreamingDiLoCo
worker: gpu
period: 8                  # H: inner steps between two means of a fragment (the paper: 30 to 500)
fragments: 2               # P: parts of the model, which are sent at different steps
overlap: 1                 # tau: inner steps that a worker takes while a fragment is in flight; 0: it waits
keep: 0.5                  # the weight of a worker's own fragment when it is merged with the shared one
outer_lr: 0.7
outer_momentum: 0.9
nesterov: true
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
