# @package _global_
# The paper's setting, cut short to measure the time per iteration: 240 steps after 48 of warm-up.
defaults: [slowmo/paper, _self_]

steps: 288
warmup_iterations: 48
evaluation:
  every_steps: 288
