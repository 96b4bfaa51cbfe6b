# @package _global_
# A convolutional network with BatchNorm on all of Fashion-MNIST, with 58 steps per epoch on 32 nodes. Each node is one
# process, whose mini-batch stands in for those of 8 GPUs. The learning rate drops at the same fractions of training as
# in the paper. Each node's own model is scored, at the end. Time is modelled as in sgp/virtual.
defaults:
  - override /dataset: fashion_mnist
  - override /model: strided_cnn_bn
  - override /schedule: steps
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: resnet50_v100

gpus_per_node: 1
epochs: 12
batch_size: 32
device: cpu
schedule:
  warmup_epochs: 1
  milestones: [4, 8, 11]
evaluation:
  every: 12
  model: workers
  train_samples: 1000
cost:
  overlap_backward: false  # in 2018, the all-reduce began after the backward pass
