# Gradient tracking (Pu & Nedic 2021): gossip for workers with different data; it estimates the mean gradient.
defaults:
  - override /topology@_global_.topology: bipartite_exponential     # needs an even number of workers

_target_: distsgd.algorithms.gradient_tracking.GradientTracking
worker: node
