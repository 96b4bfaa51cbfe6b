# @package _global_
# The README's language-model example on virtual workers with fast links. A gradient takes as long as on one CPU core.
defaults:
  - override /dataset: shakespeare
  - override /model: gpt
  - override /launcher: simulated
  - override /cluster: 10gbe

nodes: 4
gpus_per_node: 1
batch_size: 4
steps: 300
device: cpu
dataset:
  test_samples: 128
cluster:
  compute:
    seconds: 0.08
evaluation:
  every_steps: 50
  batch_size: 8
  own: end
