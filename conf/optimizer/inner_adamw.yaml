# AdamW as the inner optimizer of DiLoCo and NoLoCo, with a learning rate for small networks and short runs.
defaults:
  - adamw

lr: 0.02                   # null: reference_lr x global batch / 256
reference_lr: 0.02
