# LSGD (Teng et al. 2019): every worker is pulled towards the leaders of its group and of all.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.lsgd.LSGD
worker: gpu
tau: 4                     # steps between pulls towards the local leader
global_tau: null           # steps between pulls towards the global leader; null: tau (the authors' code: 4 tau)
local_pull: 0.1            # lambda
global_pull: 0.1           # lambda_G
S: null                    # workers per group, with adjacent ranks; null: one group per node
