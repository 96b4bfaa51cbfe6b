"""Runs on the stacked engine: `training` gives their numbers, `clock` their times, and `records` joins both."""
