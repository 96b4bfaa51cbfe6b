# AD-PSGD (Lian et al. 2018): gradients and pairwise averages side by side, without waiting.
defaults:
  - override /topology@_global_.topology: bipartite_exponential

_target_: distsgd.algorithms.adpsgd.ADPSGD
worker: node
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
random_neighbour: false    # true: draw each partner, as in the paper | false: take them in turn, as in SGP's code
