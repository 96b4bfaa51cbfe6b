# @package _global_
# For a laptop: 4 real processes, a small model, the digits. The learning rate drops at the same fractions of training
# as in the paper.
defaults:
  - override /launcher: local
  - override /schedule: steps
  - override /sampling: shard_with_replacement

nodes: 4
gpus_per_node: 1
epochs: 18
batch_size: 8
device: cpu
schedule:
  warmup_epochs: 0
  milestones: [6, 12]
