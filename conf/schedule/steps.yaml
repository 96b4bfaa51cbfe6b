# The papers' schedule: linear warm-up over 5 epochs from the reference rate, then x 0.1 at epochs 30, 60, 80 (of 90).
_target_: distsgd.runner.schedules.Steps
warmup_epochs: 5
warmup_steps: null         # length of the warm-up in steps; replaces warmup_epochs
warmup_rounds: null        # or in rounds
start_factor: null         # warm-up starts at this fraction of lr; null: at reference_lr (or lr, if that is smaller)
milestones: [30, 60, 80]   # epochs
milestone_rounds: null     # or rounds
gamma: 0.1
