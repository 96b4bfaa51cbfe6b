# AdamW for pretrained models, with small steps. Weight decay applies to matrices, but not to gains and biases.
_target_: distsgd.runner.layered.AdamW
lr: null                   # null: one that suits model=pretrained and model.lora; see docs/data.md
reference_lr: null
betas: [0.9, 0.999]
eps: 1.0e-08
weight_decay: 0.01
clip_norm: 1.0             # clip gradients to this norm (with a parameter server, before sending them)
