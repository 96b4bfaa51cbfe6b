"""The study of what local steps and `step_ahead` are worth on a split batch."""
