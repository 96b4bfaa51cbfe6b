# @package _global_
# Accuracy on Fashion-MNIST: lenet, 4 workers, 5 epochs. The table is in results/.
defaults:
  - override /dataset: fashion_mnist
  - override /model: lenet

nodes: 4
epochs: 5
