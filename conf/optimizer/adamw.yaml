# AdamW (Loshchilov & Hutter 2019). Any keyword of torch.optim.AdamW works.
_target_: torch.optim.AdamW
lr: 0.001                  # null: reference_lr x global batch / 256
reference_lr: 0.001
betas: [0.9, 0.999]
eps: 1.0e-08
weight_decay: 0.01
amsgrad: false
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
