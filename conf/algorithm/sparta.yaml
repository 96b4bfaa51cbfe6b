# SPARTA (Beton et al. 2025): with each step a few random parameters are averaged.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.sparta.SPARTA
worker: gpu
share: 0.05                # the fraction of the parameters that each step averages (the authors' example: 0.005)
