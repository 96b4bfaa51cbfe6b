# Gossiping SGD, pull (Jin et al. 2016): average with the published models of random workers.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.gossip.GossipPull
worker: node
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
comm_interval: 1           # a worker's steps between communications
rounds: 1                  # R: models pulled at a time
