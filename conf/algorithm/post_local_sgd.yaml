# Post-local SGD (Lin et al. 2020): synchronous SGD, then Local SGD.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.switch.Switch
worker: gpu
epoch: 5                   # when to switch from `first` to `then`
after_steps: null          # if set, switch after this many steps and ignore epoch
average: false             # average the workers at the switch
momentum: keep             # the local optimizer's state at the switch: keep | reset
first:
  _target_: distsgd.algorithms.allreduce.AllReduce
then:
  _target_: distsgd.algorithms.local_sgd.LocalSGD
  period: 8                # H: local steps between averages
  momentum: keep           # the local optimizer's state at an average: keep | reset
