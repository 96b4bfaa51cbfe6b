# Pure consensus: the workers begin at random normal points, and all gradients are zero. The optimum x* is the mean of
# these points, and the loss is the workers' mean of |x_i - x*|^2 / 2. An epoch has 10 steps.
defaults:
  - override /optimizer@_global_.optimizer: gradient_descent
  - override /schedule@_global_.schedule: constant

kind: consensus
dimension: 10
dtype: float64             # float32 | float64
autocast: null             # the next four keys are for neural networks
channels_last: false
accumulate: 1
compile: false
batched: auto              # see supervised.yaml
