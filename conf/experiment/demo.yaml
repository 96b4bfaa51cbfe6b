# @package _global_
# The first half of `make demo`: 4 workers train a small model on the digits.
nodes: 4
epochs: 20
