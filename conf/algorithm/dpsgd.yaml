# D-PSGD (Lian et al. 2017): average with neighbours in a doubly stochastic graph.
defaults:
  - override /topology@_global_.topology: bipartite_exponential     # as in the SGP paper's comparison; needs an even number of workers

_target_: distsgd.algorithms.dpsgd.DPSGD
worker: node
order: adapt_with_combine  # adapt_with_combine (the paper's; overlaps its messages) | adapt_then_combine (SGP's code)
in_turns: false            # true: first one neighbour sends and then the other, as in SGP's code; only slower
period: 1                  # steps from one round of gossip to the next; the others are local
