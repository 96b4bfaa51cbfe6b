# NoLoCo (Kolehmainen et al. 2025) from a pretrained model: synchronous steps come first.
defaults:
  - override /topology@_global_.topology: none
  - override /optimizer@_global_.optimizer: inner_adamw

_target_: distsgd.algorithms.switch.Switch
worker: gpu
epoch: 5                   # when to switch from `first` to `then`
after_steps: null          # if set, switch after this many steps and ignore epoch
average: false             # average the workers at the switch
momentum: keep             # the local optimizer's state at the switch: keep | reset
first:
  _target_: distsgd.algorithms.allreduce.AllReduce
then:
  _target_: distsgd.algorithms.noloco.NoLoCo
  period: 8                # H: inner steps in a round (the paper: 50)
  momentum: keep           # the inner optimizer's state at the end of a round: keep | reset
  outer_momentum: 0.5      # a
  outer_lr: 0.7            # b
