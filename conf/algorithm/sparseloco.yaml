# SparseLoCo (after Sarfi et al. 2025): inner AdamW, sparse updates, and error feedback instead of an outer momentum.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw
  - override /compression@_global_.compression: sparse_2bit

_target_: distsgd.algorithms.sparseloco.SparseLoCo
worker: gpu
period: 8                  # H: inner steps in a block; below 8, halve outer_lr
momentum: keep             # the inner optimizer's state at the end of a block: keep | reset
outer_lr: 1.0              # with sparse_2bit, it is multiplied by the number of workers (two count as 3), up to sqrt(one_in) / 2
lookahead: 0.3             # the share of its unsent changes that a worker applies during a block (the paper: 0)
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
