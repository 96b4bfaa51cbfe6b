# LSGD (Teng et al. 2019): every worker is pulled towards its group's leader and the global leader.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.lsgd.LSGD
worker: gpu
tau: 4                     # steps between pulls towards the local leader
global_tau: null           # steps between pulls towards the global leader; null: tau (the authors' code: 4 tau)
local_pull: 0.1            # lambda: the strength of the pull towards the group's leader
global_pull: 0.1           # lambda_G: the same for the global leader
S: null                    # workers per group, with adjacent ranks; null: one group per node
