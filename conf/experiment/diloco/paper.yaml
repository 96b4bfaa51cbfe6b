# @package _global_
# Douillard et al. 2023 (arXiv 2311.08105) train a model with 150 million parameters on C4, with a vocabulary of 32,000
# tokens and sequences of 1,024. There are 8 workers with a batch of 512 each, and H = 500. The first 24,000 of the
# 88,000 steps pretrain a single model. These settings are unverified: the inner learning rate of 4e-4, 1,000 warm-up
# steps, the weight decay of 0.1, and one GPU per worker.
defaults:
  - override /dataset: text
  - override /model: diloco_150m
  - override /optimizer: adamw_matrices
  - override /schedule: cosine

nodes: 8
gpus_per_node: 1
steps: 88000
batch_size: 512
problem:
  accumulate: 32
dataset:
  length: 1024
  vocabulary: 32000
optimizer:
  lr: 4.0e-4
schedule:
  warmup_steps: 1000
evaluation:
  every_steps: 4000
