# Runs real processes on this machine over rate-limited links (docs/simulator.md). `cluster` sets the bandwidths, and
# `cluster` or `cost` sets the time per gradient. Each node has one process unless gpus_per_node is set.
defaults:
  - override /cluster@_global_.cluster: 10gbe

kind: emulated
timeout_s: 1800            # longest wait for another worker's message before the run fails
slower: null               # slow-motion factor, taken out of reported times; null: as much as this machine needs
variables: {}              # environment variables of the workers: {NCCL_IB_DISABLE: 1}; the same as hydra.job.env_set
