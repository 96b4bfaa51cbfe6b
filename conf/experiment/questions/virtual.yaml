# @package _global_
# 4 workers train a one-layer GPT on Shakespeare. All methods see the same tokens and use the same inner optimizer.
defaults:
  - override /dataset: shakespeare
  - override /model: gpt
  - override /optimizer: adamw_matrices
  - override /schedule: cosine
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: gpt_30m_l40s

nodes: 4
gpus_per_node: 1
steps: 400
batch_size: 8
device: cpu
dataset: {length: 16, test_samples: 1000}
model: {layers: 1, heads: 2, width: 32}
schedule: {warmup_steps: 32}
evaluation: {every_steps: 40, own: end}
cost: {compress_on: null}  # these studies time the gradients and the network alone
