# @package _global_
# The runs that choose learning rates for hier_avg/trial_virtual.
defaults:
  - hier_avg/trial_virtual
