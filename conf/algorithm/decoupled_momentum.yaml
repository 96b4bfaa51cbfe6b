# DeMo (Peng et al. 2024): each worker sends the largest components of its momentum and takes sign steps.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: signed_sgd

_target_: distsgd.algorithms.decoupled_momentum.DeMo
worker: gpu
beta: 0.999                # the momentum factor
kept: 32                   # coefficients sent per chunk
chunk: 64                  # the longest side of a chunk
