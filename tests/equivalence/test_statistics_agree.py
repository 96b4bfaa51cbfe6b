"""Asynchronous methods give the same statistics on both runtimes, over five seeds.

The simulator replays the compute times of the real runs. The OS scheduler orders the real messages, so the tolerances
are wide: three standard errors plus 0.02 nats for the final loss, and a factor of two or half a step for staleness.
"""

import json
import math
import random
import statistics
import time
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import torch
from harness import SMALL, configure, run_processes

from distsgd.runner.problems.problem import Problem
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.train import train

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

SEEDS = range(5)
METHODS = (
    *("adpsgd", "easgd", "async_sgd", "gossip_pull", "gossip_push"),
    *("async_local_sgd", "async_lsgd", "grouping_sgd"),
)
RUN = (
    *SMALL,
    "model.hidden=[256]",
    "batch_size=256",
    "epochs=30",
    "evaluation.every=30",
    "dataset.train_samples=1024",
    "dataset.test_samples=300",
)
STEP_S = (0.005, 0.015)  # shorter steps would mostly measure how fast processes wake up
SHAPE = ("launcher=simulated", "cluster=laptop")


def train_all(configs: dict[str, Config], folder: str) -> None:
    """Train each configuration on this rank. A sleep lengthens each gradient."""
    gradient, draws = Problem.gradient, random.Random(torch.distributed.get_rank())

    def slow_gradient(*arguments, **more):
        time.sleep(draws.uniform(*STEP_S))
        return gradient(*arguments, **more)

    for name, config in configs.items():
        (Path(folder) / name).mkdir(exist_ok=True)
        with mock.patch.object(Problem, "gradient", slow_gradient):
            train(config, Path(folder) / name, torch.device("cpu"))


def summary_of(folder: Path) -> dict[str, Any]:
    summary: dict[str, Any] = json.loads((folder / "summary.json").read_text())
    return summary


@pytest.fixture(scope="module", params=METHODS)
def both(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[list[Any], list[Any]]:
    """The summaries of five real runs, and of five virtual ones."""
    real, virtual = tmp_path_factory.mktemp("real"), tmp_path_factory.mktemp("virtual")
    method = (f"algorithm={request.param}", "nodes=2", *RUN)
    configs = {str(seed): configure(*method, f"seed={seed}") for seed in SEEDS}
    run_processes(train_all, 2 + configs["0"]["servers"], configs, str(real))
    threads = torch.get_num_threads()
    torch.set_num_threads(1)
    for seed in SEEDS:
        (virtual / str(seed)).mkdir()
        replayed = f"cluster.compute.trace={real / str(seed)}"
        simulate(configure(*method, *SHAPE, replayed, f"seed={seed}"), virtual / str(seed), torch.device("cpu"))
    torch.set_num_threads(threads)
    return [summary_of(real / str(seed)) for seed in SEEDS], [summary_of(virtual / str(seed)) for seed in SEEDS]


def test_the_final_loss_agrees(both: tuple[list[Any], list[Any]]) -> None:
    real, virtual = ([run["loss_mean_model"] for run in runs] for runs in both)
    error = math.sqrt((statistics.variance(real) + statistics.variance(virtual)) / len(SEEDS))
    assert abs(statistics.mean(real) - statistics.mean(virtual)) <= 3 * error + 0.02


def test_the_staleness_agrees(both: tuple[list[Any], list[Any]]) -> None:
    real, virtual = (statistics.mean(run["staleness_mean"] for run in runs) for runs in both)
    assert abs(real - virtual) <= max(0.5, 0.5 * max(real, virtual))
