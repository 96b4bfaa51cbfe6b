# Stochastic Gradient Push (Assran et al. 2019): push-sum gossip over a directed, time-varying graph.
defaults:
  - override /topology@_global_.topology: one_peer_exponential

_target_: distsgd.algorithms.sgp.SGP
worker: node
overlap: 0                 # tau: iterations a message may stay in flight; 0 is Algorithm 1
merge: arrived             # when to add a message: arrived (as in the paper) | exact (after tau steps, deterministic)
biased: false              # true: hold the push-sum weight at 1
rounds: 1                  # rounds of gossip after each step; the graph advances in each
send_every: 1              # steps from one sending to the next; the paper's tau-OSGP has overlap=tau and send_every=tau
gossip_first: false        # true: the same training, but evaluations see the models before each gossip
