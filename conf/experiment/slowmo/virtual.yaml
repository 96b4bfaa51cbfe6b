# @package _global_
# 32 one-GPU workers on 10 Gbit/s Ethernet. Time is modelled for ResNet-50. A small model trains on a third of
# Fashion-MNIST, with 80 steps per epoch. The learning rate drops at the same fractions of training as in the paper.
defaults:
  - override /dataset: fashion_mnist
  - override /schedule: steps
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: resnet50_v100

nodes: 32
gpus_per_node: 1
epochs: 16
batch_size: 8
device: cpu
model:
  hidden: [16]
dataset:
  train_samples: 20480
  test_samples: 5000
schedule:
  warmup_epochs: 1
  milestones: [8, 12, 14]
cost:
  overlap_backward: false  # no overlap, as in sgp/virtual
