# The social network of Davis's Southern Women, for exactly 32 workers. Lin et al. 2021 and Vogels et al. 2021 use it.
_target_: networkx.davis_southern_women_graph
weights: metropolis    # metropolis: symmetric, doubly stochastic | uniform: column-stochastic only, for push-sum
