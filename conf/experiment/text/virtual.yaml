# @package _global_
# The setting of diloco/virtual. Its learning rate was the best of three for every method tuned there.
defaults:
  - diloco/virtual
optimizer:
  lr: 0.01
