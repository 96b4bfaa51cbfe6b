title: Distance of the nodes' models from their mean, by topology
source: figure (recalled; unverified)
notes:
  - We recall that the paper has such a figure, but have not verified it.
table: {by: [topology], values: [consensus_distance, top1]}
figures:
  - {x: epoch, y: consensus_distance, by: [topology]}
  - {x: epoch, y: consensus_distance_max, by: [topology]}
paper:
  - algorithm=sgp nodes=16 seed=0 topology=one_peer_exponential,k_peer_exponential,complete
virtual:
  - algorithm=sgp nodes=16 seed=0,1,2 problem.batched=true topology=one_peer_exponential,k_peer_exponential,ring,complete
laptop:
  - algorithm=sgp nodes=4 seed=0 evaluation.every=3 topology=one_peer_exponential,ring,complete
