# Nodes of 8 GPUs on 100 Gbit/s InfiniBand. The latency is an assumption. 10gbe.yaml has the other settings.
defaults:
  - 10gbe

inter:
  latency_s: 2.0e-6
  bandwidth: 1.25e+10      # bytes per second: 100 Gbit/s
