# Adagrad (Duchi et al. 2011), which Dean et al. 2012 recommend for a parameter server. Any keyword of torch.optim.Adagrad.
_target_: torch.optim.Adagrad
lr: 0.05                   # null: reference_lr x batch / 256
reference_lr: 0.05
lr_decay: 0.0
eps: 1.0e-10
weight_decay: 0.0
clip_norm: null            # clip gradients to this norm (with a parameter server, before sending them)
