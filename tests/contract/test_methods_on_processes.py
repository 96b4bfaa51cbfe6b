"""On real processes, every method follows the contract, reaches the optimum and leaves no thread behind.

A synchronous method computes what the simulator computes. So a short real run is compared with the simulator, and the
long runs are simulated, here and in test_methods.py. Where the OS's order of messages changes the result, only a long
real run shows convergence. That depends on the machine's load, so those tests are marked as slow.
"""

import json
from pathlib import Path
from typing import Any

import pytest
import torch
from harness import relative, run_processes
from methods import (
    CPU,
    OPTIONS,
    changed,
    convex,
    digits,
    exact,
    gap,
    is_synchronous,
    merges_on_arrival,
    mostly_slow,
    on_processes,
    optimizers,
    simulated,
)
from test_methods import GAP, TOP1, check_conduct, top1

from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.train import train

pytestmark = [pytest.mark.multiproc, pytest.mark.usefixtures("one_thread")]

SYNCHRONOUS = [option for option in OPTIONS if is_synchronous(option)]
REPEATABLE = [option for option in SYNCHRONOUS if not merges_on_arrival(option)]
UNREPEATABLE = [option for option in OPTIONS if option not in REPEATABLE]
SIZES = [2, pytest.param(4, marks=pytest.mark.slow)]
SHORT_EPOCHS = 7  # methods that switch do so after epoch 5
ROUNDING = 1e-9  # in float64. gloo and the simulator sum three or more vectors in different orders


def real(config: Config) -> Config:
    """Convert a simulator configuration into one for real processes."""
    return changed(config, launcher={"kind": "local"}, backend="gloo")


def for_each_optimizer(option: str, **values: Any) -> list[Config]:
    """Configure the convex problem with equal budgets. With a shared one, the OS would decide who takes the steps."""
    configs = [convex(option, optimizer) for optimizer in optimizers(option)]
    equal = {"algorithm__budget": "equal"} if "budget" in configs[0]["algorithm"] else {}
    return [changed(config, **equal, **values) for config in configs]


def checked_runs(configs: list[Config]) -> list[list[dict[str, Any]]]:
    """Train on real processes and check their conduct. Return the records by run, then by rank."""
    by_rank = run_processes(on_processes, configs[0].ranks + configs[0].servers, [*map(real, configs)])
    runs = [list(records) for records in zip(*by_rank, strict=True)]
    for config, records in zip(configs, runs, strict=True):
        check_conduct(config, records)
        assert all(each["threads"] == [] and each["unread"] == 0 for each in records)
    return runs


def models(records: list[dict[str, Any]]) -> torch.Tensor:
    """Return the final vectors of all workers and servers, and the workers' copies of the centre, as one vector."""
    return torch.cat([each[key] for each in records for key in ("x", "centre")])


@pytest.mark.parametrize("option", mostly_slow(SYNCHRONOUS))
def test_two_processes_give_the_bits_of_the_simulator(option):
    # The seed is not the default, so a process that ignored it would differ.
    configs = [*map(exact, for_each_optimizer(option, nodes=2, epochs=SHORT_EPOCHS, seed=1))]
    for config, records in zip(configs, checked_runs(configs), strict=True):
        assert torch.equal(models(records), models(simulated(config)[1]))


@pytest.mark.slow
@pytest.mark.parametrize("option", SYNCHRONOUS)
def test_four_processes_agree_with_the_simulator_and_repeat_their_bits(option):
    configs = [*map(exact, for_each_optimizer(option, nodes=4, epochs=SHORT_EPOCHS, seed=1, problem__dtype="float64"))]
    *runs, again = checked_runs([*configs, configs[-1]])
    for config, records in zip(configs, runs, strict=True):
        assert relative(models(records), models(simulated(config)[1])) <= ROUNDING
    assert torch.equal(models(again), models(runs[-1]))


@pytest.mark.parametrize("option", mostly_slow(REPEATABLE))
def test_two_simulated_workers_reach_the_optimum(option):
    """test_methods.py shows this for four workers."""
    for config in for_each_optimizer(option, nodes=2, epochs=24):
        assert gap(config, simulated(config)[1]) <= GAP


@pytest.mark.parametrize("nodes", SIZES)
@pytest.mark.parametrize("option", mostly_slow(UNREPEATABLE))
def test_conduct_in_any_order_of_messages(option, nodes):
    configs = [for_each_optimizer(option, nodes=nodes, epochs=4, seed=seed)[-1] for seed in (0, 1)]
    first, other = checked_runs(configs)
    assert not any(torch.equal(a["x"], b["x"]) for a, b in zip(first, other, strict=True))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 4])
@pytest.mark.parametrize("option", UNREPEATABLE)
def test_reaches_the_optimum_in_any_order_of_messages(option, nodes):
    # Asynchronous methods get four times the steps, because their staleness depends on the machine's load.
    configs = for_each_optimizer(option, nodes=nodes, epochs=(12 if is_synchronous(option) else 48) * nodes)
    for config, records in zip(configs, checked_runs(configs), strict=True):
        assert gap(config, records) <= GAP


def train_in(config: Config, folder: str) -> None:
    train(config, Path(folder), CPU)


def train_on_processes(config: Config, folder: Path) -> None:
    run_processes(train_in, config.ranks + config.servers, real(config), str(folder))


def scores(folder: Path) -> dict[str, Any]:
    """Return the final losses and accuracies of a run."""
    summary = json.loads((folder / "summary.json").read_text())
    return {key: value for key, value in summary.items() if key.startswith(("loss_", "top1_")) and value is not None}


@pytest.mark.parametrize("option", mostly_slow(SYNCHRONOUS))
def test_a_short_run_on_digits_has_the_scores_of_the_simulator(option, tmp_path_factory):
    config = exact(digits(option))
    config = changed(config, epochs=SHORT_EPOCHS if "then" in config.algorithm else 2, problem__dtype="float64")
    on_ranks, virtual = tmp_path_factory.mktemp("real"), tmp_path_factory.mktemp("virtual")
    train_on_processes(config, on_ranks)
    simulate(config, virtual, CPU)
    assert top1(on_ranks) == top1(virtual)
    assert scores(on_ranks) == pytest.approx(scores(virtual), rel=ROUNDING)


@pytest.mark.slow
@pytest.mark.parametrize("option", UNREPEATABLE)
def test_trains_digits_with_its_own_defaults_in_any_order_of_messages(option, tmp_path):
    train_on_processes(digits(option), tmp_path)
    assert top1(tmp_path) >= TOP1
