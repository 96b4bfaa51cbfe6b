# RelaySGD (Vogels et al. 2021): relay sums of models along a tree, so that each worker averages all models, some late.
defaults:
  - override /topology@_global_.topology: tree     # of any other fixed graph, it takes a spanning tree

_target_: distsgd.algorithms.relaysgd.RelaySGD
worker: node
