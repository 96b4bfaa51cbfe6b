# AdamW for pretrained models, with small steps. Weight decay applies to matrices, but not to gains and biases.
_target_: distsgd.runner.layered.AdamW
lr: null                   # null: 5e-5 for a language model, or 5e-4 with LoRA;
                           # 2e-4 for an image classifier, or 1e-3 with LoRA or BatchNorm
reference_lr: null
betas: [0.9, 0.999]
eps: 1.0e-08
weight_decay: 0.01
clip_norm: 1.0             # clip gradients to this norm (with a parameter server, before sending them)
