# @package _global_
# The runs that choose learning rates for sgp/trial_virtual.
defaults:
  - sgp/trial_virtual
