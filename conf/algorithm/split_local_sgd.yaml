# Local steps on a split batch: the workers split each step's samples, and aim at the result of one machine.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.split_local_sgd.SplitLocalSGD
worker: gpu
period: 8                  # H: local steps in a round
overlap: 0                 # the steps that a worker takes while the mean is under way; 0 waits for it
