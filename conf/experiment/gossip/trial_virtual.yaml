# @package _global_
# A convolutional network on a sixth of Fashion-MNIST, for 1,000 steps at the first learning rate. The global batch is
# 256. Time is modelled for the paper's ResNet-18.
defaults:
  - override /dataset: fashion_mnist
  - override /model: strided_cnn
  - override /schedule: constant
  - override /sampling: shard_with_replacement
  - override /launcher: simulated
  - override /cluster: titan
  - override /cost: resnet18_k40_fp32

gpus_per_node: 1
epochs: 25
batch_size: 32
device: cpu
dataset:
  train_samples: 10240
  test_samples: 5000
problem:
  batched: true
evaluation:
  every: 0.5
  own: end
