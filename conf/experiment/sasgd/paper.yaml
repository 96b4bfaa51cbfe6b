# @package _global_
# Cong, Bhardwaj, Feng 2017 (ICPP) train a model with 506,378 parameters on CIFAR-10, with one GPU and 64 images per
# learner. Every method runs for 100 epochs at learning rate 0.01. These settings are unverified: plain SGD
# (optimizer=plain_sgd), no weight decay, and flipped and shifted images. The paper's machines and network are unknown.
defaults:
  - override /dataset: cifar10
  - override /model: cifar_cnn
  - override /schedule: constant

gpus_per_node: 1
epochs: 100
batch_size: 64
optimizer:
  lr: 0.01
  weight_decay: 0.0
