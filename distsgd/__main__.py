"""`python -m distsgd` is `run-experiment`."""

from distsgd.entry_points import run_experiment

run_experiment()
