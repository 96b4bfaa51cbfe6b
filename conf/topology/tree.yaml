# Balanced tree, filled level by level from worker 0.
_target_: distsgd.algorithms.topologies.tree
children: 2            # of each worker
root_children: null    # of worker 0; null: as many as the others. 1 gives the binary tree of Vogels et al. 2021
weights: metropolis    # metropolis: symmetric, doubly stochastic | uniform: column-stochastic only, for push-sum
