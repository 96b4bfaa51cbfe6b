# @package _global_
# The runs that choose learning rates for sasgd/trial_virtual.
defaults:
  - sasgd/trial_virtual
