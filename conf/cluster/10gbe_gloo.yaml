# 10 Gbit/s Ethernet with the efficiency that distsgd reaches over gloo, including copies and sums.
# It was measured at 0.5 and 1 Gbit/s on 2 and 4 hosts (results/simulator/link_efficiency.txt).
defaults:
  - 10gbe

inter:
  efficiency: 0.94
reduction_link:
  latency_s: 5.0e-5
  bandwidth: 1.25e+9
  efficiency: 0.89
  loss: 0.0
