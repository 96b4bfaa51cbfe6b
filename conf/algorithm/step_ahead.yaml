# Step ahead (after Chen et al. 2022, SAPipe): each gradient travels while the next step computes.
defaults:
  - override /topology@_global_.topology: none
  - override /compression@_global_.compression: rotated

_target_: distsgd.algorithms.step_ahead.StepAhead
worker: node               # node: the GPUs of a node act as one worker | gpu: each is a worker
