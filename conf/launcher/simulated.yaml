# Simulates a whole cluster in one process, with a virtual clock (docs/simulator.md).
defaults:
  - override /cluster@_global_.cluster: default/10gbe

kind: simulated
at_once: null              # how many stacks of runs train in parallel; null: one per core or GPU, as memory allows
threads: null              # how many threads compute a stack's gradients; null: the stacks divide the cores
variables: {}              # environment variables of the workers: {NCCL_IB_DISABLE: 1}; the same as hydra.job.env_set

# On SLURM (docs/cluster.md). Add other keys of slurm.yaml with a plus: +launcher.account=mine
jobs: null                 # how many jobs at a time simulate the stacks; null: this machine does
partition: null
time: null                 # of one job, in minutes or as HH:MM:SS
