# Overlap SGP (Assran et al. 2019): SGP whose messages may be in flight during one iteration.
defaults:
  - override /topology@_global_.topology: one_peer_exponential

_target_: distsgd.algorithms.sgp.SGP
worker: node
overlap: 1                 # tau: iterations a message may stay in flight
merge: arrived             # when to add a message: arrived (as in the paper) | exact (after tau steps, deterministic)
biased: false              # true: hold the push-sum weight at 1
send_every: 1              # steps from one sending to the next; the paper's tau-OSGP has overlap=tau and send_every=tau
