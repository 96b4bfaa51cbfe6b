"""On real processes, every method follows the contract, reaches the optimum and leaves no thread behind."""

from pathlib import Path
from typing import Any

import pytest
import torch
from harness import run_processes
from methods import CPU, OPTIONS, changed, convex, digits, exact, gap, mostly_slow, on_processes, optimizers
from test_methods import GAP, TOP1, check_conduct, shortened, top1

from distsgd.runner.config import ranks, servers
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.schema import Config
from distsgd.runner.training.train import train

pytestmark = pytest.mark.multiproc


def real(config: Config, **values: Any) -> Config:
    """Convert a simulator configuration into one for real processes."""
    return changed(config, launcher={"kind": "local"}, backend="gloo", **values)


@pytest.mark.parametrize("nodes", [2, pytest.param(4, marks=pytest.mark.slow)])
@pytest.mark.parametrize("option", mostly_slow(OPTIONS))
def test_conduct_optimum_and_bytes(option, nodes):
    # Use equal budgets. With a shared budget, the OS scheduler would decide how many steps each worker takes.
    own = [convex(option, optimizer) for optimizer in optimizers(option)]
    equal = {"algorithm__budget": "equal"} if "budget" in own[0]["algorithm"] else {}
    # Asynchronous methods get four times the steps, because their staleness depends on the machine's load.
    epochs = (12 if make_algorithm(own[0]).synchronous else 48) * nodes
    configs = [real(config, nodes=nodes, epochs=epochs, **equal) for config in own]
    again = [exact(real(own[-1], nodes=nodes, epochs=4, seed=seed)) for seed in (0, 0, 1)]
    by_process = run_processes(on_processes, nodes + servers(configs[0]), [*configs, *again])
    runs = [[results[run] for results in by_process] for run in range(len(configs) + len(again))]
    for config, results in zip([*configs, *again], runs, strict=True):
        check_conduct(config, results)
        assert all(each["threads"] == [] and each["unread"] == 0 for each in results)
    for config, results in zip(configs, runs, strict=False):
        assert gap(config, results) <= GAP
    first, same, other = ([each["x"] for each in results] for results in runs[-3:])
    if make_algorithm(configs[0]).synchronous:
        assert all(map(torch.equal, first, same))
    assert not any(map(torch.equal, first, other))


def train_in(config: Config, folder: str) -> None:
    train(config, Path(folder), CPU)


@pytest.mark.parametrize("option", mostly_slow(OPTIONS))
def test_trains_digits_with_its_own_defaults(option, tmp_path):
    config = digits(option)
    is_repeatable = make_algorithm(config).synchronous and config == exact(config)
    config = real(shortened(config) if is_repeatable else config)
    run_processes(train_in, ranks(config) + servers(config), config, str(tmp_path))
    assert top1(tmp_path) >= TOP1
