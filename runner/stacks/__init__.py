"""Stacks of simulated runs. `training` gives their numbers, `clock` their times, and `records` joins both."""
