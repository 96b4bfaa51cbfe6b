# Gossip-PGA (Chen et al. 2021): average with neighbours, and periodically with all workers.
defaults:
  - override /topology@_global_.topology: bipartite_exponential     # needs an even number of workers

_target_: distsgd.algorithms.gossip_pga.GossipPGA
worker: node
period: 8                  # H: steps between global averages
