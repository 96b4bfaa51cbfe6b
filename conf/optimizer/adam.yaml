# Adam with the settings of the papers' Transformer runs (betas 0.9, 0.98). Any keyword of torch.optim.Adam works.
_target_: torch.optim.Adam
lr: 0.0005                 # null: reference_lr x global batch / 256
reference_lr: 0.0005
betas: [0.9, 0.98]
eps: 1.0e-08
weight_decay: 0.0
amsgrad: false
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
