"""A stack is a group of simulated runs that one process trains together."""

import json
import math
from collections.abc import Sequence
from pathlib import Path

import torch

from distsgd.runner.randomness import seed_generators
from distsgd.runner.schema import Config
from distsgd.runner.training.simulated_run import simulate

MOST_RUNS = 128  # of one stack


def stacks_of(configs: Sequence[Config], at_once: int) -> list[list[int]]:
    """Return the indices of each stack's runs. There are at least `at_once` stacks, if there are enough runs.

    The runs of a stack share a process, so they must agree in `launcher`, `device` and `threads_per_worker`.
    """
    groups: dict[str, list[int]] = {}
    for index, config in enumerate(configs):
        groups.setdefault(json.dumps(config | {"seed": None}, default=str), []).append(index)
    size = max(1, min(MOST_RUNS, len(configs) // at_once))
    stacks = []
    for group in groups.values():
        parts = math.ceil(len(group) / size)
        stacks += [group[part::parts] for part in range(parts)]
    return stacks


def simulate_together(runs: Sequence[tuple[Config, Path]], device: torch.device) -> None:
    """Train the runs of a stack. Each run's summary.json appears when that run ends."""
    for config, folder in runs:
        seed_generators(config.seed, "global generators", 0)
        simulate(config, folder, device)
