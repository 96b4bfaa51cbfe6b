# @package _global_
# Wang et al. 2020 (arXiv 1910.00643) train ResNet-18 on CIFAR-10 for 200 epochs, with 32 one-GPU workers on 10 Gbit/s
# Ethernet and a global batch of 4096. The learning rate warms up for 5 epochs and is multiplied by 0.1 at epochs 100,
# 150 and 175. These settings are unverified: the linear scaling rule, the weight decay of 1e-4, the Nesterov momentum
# of 0.9, and the augmentation.
defaults:
  - override /dataset: cifar10
  - override /model: resnet18_cifar
  - override /schedule: steps

nodes: 32
gpus_per_node: 1
epochs: 200
batch_size: 128
schedule:
  warmup_epochs: 5
  milestones: [100, 150, 175]
