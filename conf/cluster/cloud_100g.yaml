# Machines of 8 GPUs, with NCCL over RDMA at 100 Gbit/s. If NCCL has to use TCP on such links, choose cloud_25g.
# docs/measurements.md compares these settings with measurements.
defaults:
  - infiniband_100g

reduction: nccl
