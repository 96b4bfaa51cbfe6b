# The hierarchical follow-up of SASGD (Cong & Bhardwaj 2017): aggregated inside groups, and more rarely among all.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: plain_sgd

_target_: distsgd.algorithms.sasgd.SASGD
worker: gpu
T: 8                       # steps between global aggregations
global_rate: null          # lr_p: the learning rate of the global update; null: lr / workers
sums: gradients            # what is summed: gradients (as in the paper) | steps (for an optimizer with momentum)
T_local: 2                 # steps between aggregations inside a group
local_rate: null           # lr_s: the learning rate of a group's update; null: lr / S
S: null                    # learners per group, with adjacent ranks; null: one group per node
momentum: keep             # the local optimizer's state at an aggregation: keep | reset (the paper uses no momentum)
