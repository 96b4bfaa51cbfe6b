# Muon as the inner optimizer of MuLoCo, with a learning rate for small networks and short runs.
defaults:
  - muon

lr: 0.01                   # null: reference_lr x global batch / 256
reference_lr: 0.01
