# @package _global_
# The runs that choose learning rates for gossip/trial_virtual.
defaults:
  - gossip/trial_virtual
