# @package _global_
# Accuracy on Fashion-MNIST: lenet, 4 workers, 5 epochs.
defaults:
  - override /dataset: fashion_mnist
  - override /model: lenet

nodes: 4
epochs: 5
