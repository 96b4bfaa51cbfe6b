# The papers' optimizer: Nesterov momentum 0.9, weight decay 1e-4 on all parameters. Any keyword of torch.optim.SGD works.
_target_: torch.optim.SGD
lr: null                   # null: reference_lr x global batch / 256 (the linear-scaling rule)
reference_lr: 0.1          # per 256 samples
momentum: 0.9
dampening: 0.0
nesterov: true
weight_decay: 0.0001
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
