# SGD without momentum, for methods that use none or bring their own. Any keyword of torch.optim.SGD works.
_target_: torch.optim.SGD
lr: null                   # null: reference_lr x batch / 256 (the linear-scaling rule)
reference_lr: 1.0          # per 256 samples
momentum: 0.0
dampening: 0.0
nesterov: false
weight_decay: 0.0001
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
