# SGD without momentum, with a learning rate for sign updates (DeMo).
defaults:
  - plain_sgd

lr: 0.01                   # null: reference_lr x global batch / 256
reference_lr: 0.01
