# @package _global_
# For a laptop: 4 real processes, as 2 nodes of 2, a small model, the digits.
defaults:
  - override /launcher: local
  - override /optimizer: plain_sgd
  - override /schedule: steps

nodes: 2
gpus_per_node: 2
epochs: 16
batch_size: 8
device: cpu
schedule:
  warmup_epochs: 0
  milestones: [12]
evaluation:
  every: 2
