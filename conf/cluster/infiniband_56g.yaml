# Nodes of one GPU on 56 Gbit/s InfiniBand, as the K80s of Jin et al. 2016. The latency is an assumption. Copies between
# GPU and host are left out, so this is its best case.
defaults:
  - 10gbe

gpus_per_node: 1
inter:
  latency_s: 2.0e-6
  bandwidth: 7.0e+9        # bytes per second: 56 Gbit/s
