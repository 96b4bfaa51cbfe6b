# A factor of gamma after each round, as federated papers have it. Without rounds, that is after each step.
_target_: distsgd.runner.schedules.Exponential
warmup_epochs: 0
warmup_steps: null         # length of the warm-up in steps; replaces warmup_epochs
warmup_rounds: null        # or in rounds
start_factor: null         # warm-up starts at this fraction of lr; null: at reference_lr (or lr, if that is smaller)
gamma: 0.998
