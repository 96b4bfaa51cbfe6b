# @package _global_
# For a laptop: 4 real processes, a small model, the digits.
defaults:
  - override /launcher: local
  - override /schedule: steps

nodes: 4
gpus_per_node: 1
epochs: 16
batch_size: 8
device: cpu
schedule:
  warmup_epochs: 1
  milestones: [8, 12, 14]
