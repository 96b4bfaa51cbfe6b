# Directed exponential graph, several peers, time-varying (Assran et al. 2019). Doubly stochastic.
_target_: distsgd.algorithms.topologies.k_peer_exponential
peers: 2           # messages sent per worker and step
hops: consecutive  # consecutive: (2^0, 2^1), then (2^1, 2^2), ... (paper) | powers: j (peers+1)^e (authors' code)
