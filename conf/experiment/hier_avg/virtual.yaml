# @package _global_
# 32 learners on 8 nodes of 4 GPUs. Time is modelled for ResNet-50 on 10 Gbit/s Ethernet. A small model trains on a
# third of Fashion-MNIST, with 80 steps per epoch. The learning rate drops at the same fractions of training as in the
# paper.
defaults:
  - override /dataset: fashion_mnist
  - override /optimizer: plain_sgd
  - override /schedule: steps
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: resnet50_v100

nodes: 8
gpus_per_node: 4
epochs: 12
batch_size: 8
device: cpu
model:
  hidden: [16]
dataset:
  train_samples: 20480
  test_samples: 5000
schedule:
  warmup_epochs: 0
  milestones: [9]
