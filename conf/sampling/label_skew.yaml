# Each process has its own shard of equal size, with Dirichlet(alpha) label proportions (Hsu et al. 2019)
_target_: distsgd.runner.data.sampling.LabelSkew
alpha: 0.5                 # > 0; near 0, each process sees only one class; at 100 there is hardly any skew
