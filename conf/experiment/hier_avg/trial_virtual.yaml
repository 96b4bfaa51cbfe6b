# @package _global_
# A convolutional network with BatchNorm on all of Fashion-MNIST, for 1,404 steps on each of 32 learners. A mini-batch
# of 16 stands in for one of 64. The learning rate drops at the same fraction of training as in the paper. Time is
# modelled as in hier_avg/virtual.
defaults:
  - override /dataset: fashion_mnist
  - override /model: strided_cnn_bn
  - override /optimizer: plain_sgd
  - override /schedule: steps
  - override /launcher: simulated
  - override /cluster: 10gbe
  - override /cost: resnet50_v100

nodes: 8
gpus_per_node: 4
epochs: 12
batch_size: 16
device: cpu
schedule:
  warmup_epochs: 0
  milestones: [9]
evaluation:
  every_steps: 32          # so that every setting is evaluated right after a global average
  own: end
  train_samples: 1000
