# @package _global_
# For a laptop: 4 real processes, a small model, Shakespeare's bytes.
defaults:
  - override /dataset: shakespeare
  - override /model: gpt
  - override /optimizer: adamw_matrices
  - override /schedule: cosine
  - override /launcher: local

nodes: 4
gpus_per_node: 1
steps: 320
batch_size: 16
device: cpu
dataset:
  length: 64
  test_samples: 500
model:
  layers: 1
  heads: 2
  width: 32
schedule:
  warmup_steps: 16
evaluation:
  every_steps: 80
  own: end
