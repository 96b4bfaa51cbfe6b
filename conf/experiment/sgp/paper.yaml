# @package _global_
# Assran et al. 2019 (arXiv 1811.10792) train ResNet-50 on ImageNet for 90 epochs, on nodes of 8 GPUs with 32 images per
# GPU. The learning rate follows the linear scaling rule with 5 warm-up epochs, and is multiplied by 0.1 at epochs 30,
# 60 and 80. Each node's own model is validated. The GPU type (V100) and InfiniBand's 100 Gbit/s are unverified.
defaults:
  - override /dataset: imagenet
  - override /model: resnet50
  - override /schedule: steps

gpus_per_node: 8
epochs: 90
batch_size: 32
evaluation:
  model: workers
