# Error reset (Xie et al. 2020): compresses the optimizer's steps instead of gradients, so it works with Adam.
defaults:
  - override /topology@_global_.topology: none
  - override /compression@_global_.compression: sign                # or any other but power_sgd

_target_: distsgd.algorithms.error_reset.ErrorReset
worker: node
