# Random connected graph in which every worker has `degree` neighbours, the same at every step.
# Symmetric, doubly stochastic.
_target_: distsgd.algorithms.topologies.random_regular
degree: 3    # below the number of workers; degree x workers must be even
seed: 0      # the graph's seed, independent of the run's
