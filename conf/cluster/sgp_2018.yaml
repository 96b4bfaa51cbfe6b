# The SGP paper's system: nodes of 8 GPUs on 10 Gbit/s Ethernet, with the `tcp` backend of PyTorch 0.5.
# Use it with cost=resnet50_v100_2018. results/published/systems.csv has the sources.
defaults:
  - 10gbe

reduction: recursive_doubling
add_bandwidth: 9.4e+8      # the CPU adds each vector before the next round; calibrated on the paper's AllReduce on 4 and 8 nodes
host_bandwidth: 1.25e+9    # 82 ms for ResNet-50: our estimate for the copies, and for joining it into one vector
inter:
  efficiency: 0.956        # what TCP's headers leave
