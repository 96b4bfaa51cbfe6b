# Steps along the gradient and nothing else, as in convergence proofs. Any keyword of torch.optim.SGD works.
_target_: torch.optim.SGD
lr: 0.1
reference_lr: null         # with lr=null: per 256 samples
momentum: 0.0
dampening: 0.0
nesterov: false
weight_decay: 0.0
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
