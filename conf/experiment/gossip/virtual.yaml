# @package _global_
# One GPU per node on 10 Gbit/s Ethernet. Time is modelled for ResNet-50 on V100; gossip/error_against_time has the
# paper's own model and machines. A small model trains on a twelfth of Fashion-MNIST, with 20 steps per epoch.
# The learning rate drops at the same fractions of training as in the paper.
defaults:
  - override /dataset: fashion_mnist
  - override /schedule: steps
  - override /sampling: shard_with_replacement
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: resnet50_v100

gpus_per_node: 1
epochs: 12
batch_size: 8
device: cpu
model:
  hidden: [16]
dataset:
  train_samples: 5120
  test_samples: 5000
schedule:
  warmup_epochs: 0
  milestones: [4, 8]
