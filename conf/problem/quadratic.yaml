# Random quadratics with a known optimum (Vogels et al. 2021), instead of a dataset and a model. Worker i has
# f_i(x) = |A_i x - b_i|^2 / 2, and the seed draws them. The loss is f(x) - f(x*). An epoch has 10 steps.
defaults:
  - override /optimizer@_global_.optimizer: gradient_descent
  - override /schedule@_global_.schedule: constant

kind: quadratic
dimension: 10
mu: 0.5                    # the singular values of each A_i are evenly spaced from mu to L,
L: 1.0                     # so the curvature of f_i lies between their squares
heterogeneity: 1.0         # the mean squared norm of the workers' gradients at the optimum (zeta^2)
distance: 100.0            # from the common start to the optimum
noise: 0.0                 # sigma: a gradient gets normal noise with the expected squared norm sigma^2
dtype: float64             # float32 | float64
autocast: null             # the next four keys are for neural networks
channels_last: false
accumulate: 1
compile: false
batched: auto              # see supervised.yaml
