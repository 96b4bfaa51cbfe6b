# @package _global_
# For a laptop: up to 4 real processes, a small model, the digits.
defaults:
  - override /launcher: local
  - override /schedule: constant

gpus_per_node: 1
epochs: 16
batch_size: 8
device: cpu
