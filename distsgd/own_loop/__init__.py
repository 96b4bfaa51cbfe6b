"""Runs any method inside a user's own training loop. Start reading at `stepper.py`."""

from distsgd.core import torch_names

torch_names.check("any training", "DistributedOptimizer")  # before the modules import these names
