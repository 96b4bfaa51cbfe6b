# Small-world graph (Watts & Strogatz 1998): a ring with some random shortcuts. It is connected, and stays the same.
_target_: networkx.connected_watts_strogatz_graph
k: 4                   # each worker starts with links to its k nearest neighbours on the ring
p: 0.1                 # the probability that a link moves to a random worker
seed: 0                # the graph's seed, independent of the run's
weights: metropolis    # metropolis: symmetric, doubly stochastic | uniform: column-stochastic only, for push-sum
