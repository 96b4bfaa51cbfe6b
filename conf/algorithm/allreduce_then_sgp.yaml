# A hybrid of Assran et al. 2019: AllReduce SGD for the first epochs (30 in the paper), then SGP.
defaults:
  - override /topology@_global_.topology: one_peer_exponential

_target_: distsgd.algorithms.switch.Switch
worker: node
epoch: 5                   # when to switch from `first` to `then`
after_steps: null          # if set, switch after this many steps and ignore epoch
average: false             # average the workers at the switch
momentum: keep             # the local optimizer's state at the switch: keep | reset
first:
  _target_: distsgd.algorithms.allreduce.AllReduce
then:
  _target_: distsgd.algorithms.sgp.SGP
  overlap: 0
  merge: arrived
  biased: false
