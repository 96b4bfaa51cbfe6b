# Constant learning rate after an optional linear warm-up.
_target_: distsgd.runner.schedules.Constant
warmup_epochs: 0
warmup_steps: null         # length of the warm-up in steps; replaces warmup_epochs
warmup_rounds: null        # or in rounds
start_factor: null         # warm-up starts at this fraction of lr; null: at reference_lr (or lr, if that is smaller)
