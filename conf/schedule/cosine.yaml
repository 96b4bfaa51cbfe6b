# Linear warm-up over the first epoch, then half a cosine down to final_factor x lr at the end.
_target_: distsgd.runner.schedules.Cosine
warmup_epochs: 1
warmup_steps: null         # length of the warm-up in steps; replaces warmup_epochs
warmup_rounds: null        # or in rounds
start_factor: 0.1          # warm-up starts at this fraction of lr; null: at reference_lr (or lr, if that is smaller)
final_factor: 0.0
