# AdamW for language models: weight decay applies to matrices, but not to gains and biases.
_target_: distsgd.runner.layered.AdamW
lr: 0.003                  # null: reference_lr x global batch / 256
reference_lr: 0.003
betas: [0.9, 0.95]
eps: 1.0e-08
weight_decay: 0.1
clip_norm: 1.0             # clip gradients to this norm (with a parameter server, before sending them)
