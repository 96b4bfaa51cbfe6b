# Chain: worker i is linked to i - 1 and i + 1, and the ends are not linked.
_target_: distsgd.algorithms.topologies.chain
weights: metropolis    # metropolis: symmetric, doubly stochastic | uniform: column-stochastic only, for push-sum
