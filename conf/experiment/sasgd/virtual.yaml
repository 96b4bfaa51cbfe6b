# @package _global_
# One GPU per node on 10 Gbit/s Ethernet. Time is modelled for the paper's model. A small model trains on a third of
# Fashion-MNIST, with 80 steps per epoch on 16 learners. A mini-batch of 16 stands in for one of 64.
defaults:
  - override /dataset: fashion_mnist
  - override /schedule: constant
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: cifar_cnn

gpus_per_node: 1
epochs: 12
batch_size: 16
device: cpu
model:
  hidden: [16]
dataset:
  train_samples: 20480
  test_samples: 5000
