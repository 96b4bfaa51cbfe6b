"""The statistical efficiency of local steps and of `step_ahead` on a split batch."""
