"""Simulations on the CPU, for scripts that need only their summary or their duration."""

import tempfile
import time
from contextlib import closing
from pathlib import Path

import torch

from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config
from distsgd.runner.stacks.engines import simulate
from distsgd.runner.training.simulation import Simulation


def summary_of(config: Config) -> Row:
    """Simulate a run, and return its summary. Its files are not kept."""
    with tempfile.TemporaryDirectory() as folder:
        simulate(config, Path(folder), torch.device("cpu"))
        return RunFolder(Path(folder)).summary() or {}


def run_and_close(simulation: Simulation) -> float:
    """Run a simulation without recording anything, and return the wall seconds that its steps took."""
    with closing(simulation):
        start_s = time.perf_counter()
        simulation.run(lambda worker, x: None)
        return time.perf_counter() - start_s
