# @package _global_
# Figure 2 of RelaySGD (Vogels et al. 2021) at the paper's own scale, with the settings of the authors' notebook.
# Their error is twice our loss, so their target of 1e-6 is our 5e-7. They tune each seed's own rate, and reject a
# rate at which the error ever rises before the target.
defaults:
  - override /problem: quadratic
  - override /launcher: simulated

steps: 20000
device: cpu
problem:
  dimension: 10
  mu: 0.5
  L: 1.0
  distance: 100.0
  noise: 0.0
evaluation:
  every_steps: 1
  own: end
  stop_at: 5.0e-7
  patience: 1
tuning:
  by: steps
  seeds: same
  start: 1.6               # 2 / (mu^2 + L^2), the textbook rate of gradient descent
  most_rates: 20
  refine: 2
