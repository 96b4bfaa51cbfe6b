# Each node is a site with 8 GPUs, connected over the internet at 1 Gbit/s.
# The latency assumes sites on one continent. 10gbe.yaml has the other settings.
defaults:
  - 10gbe

inter:
  latency_s: 0.02
  bandwidth: 1.25e+8       # bytes per second: 1 Gbit/s
