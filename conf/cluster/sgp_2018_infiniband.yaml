# The SGP paper's second system: nodes of 8 GPUs on 100 Gbit/s InfiniBand with GPUDirect, so that nothing passes through
# the host. Its AllReduce is gloo's. Use it with cost=resnet50_v100_2018.
defaults:
  - infiniband_100g

reduction: gloo
