# Muon for matrices, AdamW for embeddings and the rest (Jordan et al. 2024; Liu et al. 2025). Needs torch 2.9
_target_: distsgd.runner.layered.Muon
lr: 0.003                  # null: reference_lr x global batch / 256
reference_lr: 0.003
momentum: 0.95             # for Muon
ns_steps: 5                # Newton-Schulz iterations that orthogonalize each update
betas: [0.9, 0.95]         # for AdamW
weight_decay: 0.1          # for matrices and embeddings
clip_norm: 1.0             # clip gradients to this norm (with a parameter server, before sending them)
