# @package _global_
# The paper's setting, cut short to measure the time per iteration: 1000 steps after 100 of warm-up.
defaults: [sasgd/paper, _self_]

steps: 1100
warmup_iterations: 100
evaluation:
  every_steps: 1100
