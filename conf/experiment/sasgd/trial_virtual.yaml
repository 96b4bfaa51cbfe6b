# @package _global_
# A convolutional network on a sixth of Fashion-MNIST, for 1,600 steps on each of 16 learners at a constant learning
# rate. A mini-batch of 16 stands in for one of 64. Time is modelled for the paper's model.
defaults:
  - override /dataset: fashion_mnist
  - override /model: strided_cnn
  - override /schedule: constant
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: cifar_cnn

nodes: 16
gpus_per_node: 1
epochs: 40
batch_size: 16
device: cpu
dataset:
  train_samples: 10240
  test_samples: 5000
problem:
  batched: true
evaluation:
  every: 1.25              # 50 steps, so that SASGD is evaluated right after it has aggregated
  own: end
