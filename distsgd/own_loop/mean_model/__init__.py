"""The mean of all workers' models, for an evaluation, a checkpoint or the end."""
