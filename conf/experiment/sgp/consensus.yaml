title: Distance of the nodes' models from their mean, by topology
source: Figure 2; claim sgp-consensus
notes:
  - As in the paper, the models are taken after the step and before the gossip. After it, those of the complete graph
    would all be equal.
  - The paper has one peer and the complete graph. The smaller scales add other graphs.
table: {by: [topology], values: [consensus_distance, top1]}
figures:
  - {x: epoch, y: consensus_distance, by: [topology]}
  - {x: epoch, y: consensus_distance_max, by: [topology]}
paper:
  - algorithm=sgp algorithm.gossip_first=true nodes=16 seed=0 topology=one_peer_exponential,complete
virtual:
  - >-
    algorithm=sgp algorithm.gossip_first=true nodes=16 seed=20,21,22 problem.batched=true
    topology=one_peer_exponential,k_peer_exponential,ring,complete
laptop:
  - algorithm=sgp algorithm.gossip_first=true nodes=4 seed=0 evaluation.every=3 topology=one_peer_exponential,ring,complete
