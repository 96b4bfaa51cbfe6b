# SparseLoCo (after Sarfi et al. 2025): inner AdamW, sparse updates, and error feedback instead of an outer momentum.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw
  - override /compression@_global_.compression: sparse_2bit

_target_: distsgd.algorithms.sparseloco.SparseLoCo
worker: gpu
period: 4                  # H: inner steps in a round (the paper: 15)
momentum: keep             # the inner optimizer's state at the end of a round: keep | reset
outer_lr: 1.0
lookahead: 0.6             # the fraction of its unsent changes that a worker applies during a round (the paper: 0)
rule: clear                # clear: shrink unsent changes where the workers agree | paper: keep them | gain: that of older checkpoints
flush: true                # a run of fewer than compression.one_in / 2 rounds makes up for them at its end
base:
  _target_: distsgd.algorithms.stepwise.LocalSteps
  by_speed: false          # slower workers take fewer steps
