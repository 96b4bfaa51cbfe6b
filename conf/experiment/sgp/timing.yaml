# @package _global_
# The paper's setting, cut short to measure the time per iteration: 200 steps after 20 of warm-up.
defaults: [sgp/paper, _self_]

steps: 220
warmup_iterations: 20
evaluation:
  every_steps: 220
