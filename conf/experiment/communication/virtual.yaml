# @package _global_
# 4 workers; each line of a study chooses the links and the task. A small model is trained, while time and bytes are
# modelled for a large one.
defaults:
  - override /schedule: cosine
  - override /launcher: simulated
  - override /cluster: 10gbe

nodes: 4
gpus_per_node: 1
steps: 480
device: cpu
evaluation:
  every_steps: 20
  own: end
cost: {compress_on: null}  # these studies time the gradients and the network alone
