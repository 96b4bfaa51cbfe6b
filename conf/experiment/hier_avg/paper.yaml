# @package _global_
# Zhou & Cong 2019 (arXiv 1903.05133) train ResNet-18 on CIFAR-10 for 200 epochs, with 32 learners and 64 images each.
# The learning rate is 0.1, and 0.01 from epoch 150. Their pseudo-code has no momentum or weight decay. All of this is
# from memory and unverified. We chose to flip and shift images. The paper's machines and network are unknown.
defaults:
  - override /dataset: cifar10
  - override /model: resnet18_cifar
  - override /optimizer: plain_sgd
  - override /schedule: steps

nodes: 8
gpus_per_node: 4
epochs: 200
batch_size: 64
optimizer:
  lr: 0.1
  weight_decay: 0.0
schedule:
  warmup_epochs: 0
  milestones: [150]
