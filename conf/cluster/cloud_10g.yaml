# Cloud machines in one zone, with NCCL over TCP at 10 Gbit/s. docs/measurements.md compares these settings
# with measurements. The latency and the NVLink inside a node are assumptions; PCIe measured 4.6e9 bytes per second.
defaults:
  - 10gbe

gpus_per_node: 1
reduction: nccl
inter:
  efficiency: 0.956        # what TCP's headers leave
  window_bytes: 1.1e+7     # fitted to 90 pairs of AWS regions (github.com/BinhangYuan/tc_cluster_setting)
