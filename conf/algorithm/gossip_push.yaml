# Gossiping SGD, push (Jin et al. 2016): send the model to a random worker, average with the models received.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.gossip.GossipPush
worker: node
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
comm_interval: 4           # a worker's steps between communications: averaging with stale models slows learning
