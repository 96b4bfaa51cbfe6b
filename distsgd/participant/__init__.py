"""This machine's part in a training. `DistributedOptimizer` and all adapters of frameworks use only `Participant`."""
