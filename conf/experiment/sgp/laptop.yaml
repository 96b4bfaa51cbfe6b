# @package _global_
# For a laptop: real processes, a small model, the digits.
defaults:
  - override /launcher: local
  - override /schedule: steps

gpus_per_node: 1
epochs: 18
device: cpu
schedule:
  warmup_epochs: 1
  milestones: [6, 12, 16]
evaluation:
  model: workers
