# Hier-AVG (Zhou & Cong 2019): parameters averaged inside groups, and more rarely among all.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.hier_avg.HierAVG
worker: gpu
K1: 4                      # steps between local averages
K2: 8                      # steps between global ones
S: null                    # learners per group, with adjacent ranks; null: one group per node
momentum: keep             # the local optimizer's state at an average: keep | reset
