# @package _global_
# 8 workers on 1 Gbit/s links train a GPT with 23,008 parameters on Shakespeare. Time is modelled for a GPT with 30.8
# million. The first quarter of the steps is synchronous, like the paper's pretraining (24,000 of 88,000 steps).
defaults:
  - override /dataset: shakespeare
  - override /model: gpt
  - override /optimizer: adamw_matrices
  - override /schedule: cosine
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: gpt_30m_l40s

nodes: 8
gpus_per_node: 1
steps: 640
batch_size: 16
device: cpu
dataset:
  length: 64
  test_samples: 1000
model:
  layers: 1
  heads: 2
  width: 32
schedule:
  warmup_steps: 32
evaluation:
  every_steps: 80
  own: end
cluster:
  inter:
    bandwidth: 1.25e+8
