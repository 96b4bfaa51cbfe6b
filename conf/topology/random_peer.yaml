# One random peer per worker and step, chosen independently. Column-stochastic only, for push-sum.
_target_: distsgd.algorithms.topologies.random_peer
among: exponential    # exponential: i + 2^e | any: all other workers
steps: 1000           # drawn once, then repeated
seed: 0               # the graph's seed, independent of the run's
