"""What a step takes on this machine."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from typing import NamedTuple

import torch

from distsgd.runner.configuration.compose import compose
from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.errors import ConfigError
from distsgd.runner.training.simulation import Simulation

REPEATED, AT_MOST_S = 20, 20.0


class Own(NamedTuple):
    parameters: int
    seconds: float


def measured(typed: Sequence[str]) -> Own:
    """The parameters of the model that is typed, and the seconds of one of its gradients.

    Raises:
        ConfigError: no model is typed, or it cannot run.
    """
    if not any(word.startswith("model=") for word in typed):
        raise ConfigError(
            "--parameters and --seconds say what a step computes and sends; or type a model to have it measured here, "
            "such as model=resnet18 dataset=cifar10, or a cost, such as cost=resnet50_v100"
        )
    [(composed, _)] = compose([*typed, "launcher=simulated"])
    config = resolve(composed)
    simulation = Simulation(config, torch.device(config.device))
    assert simulation.replicas is not None
    problem, batches = simulation.replicas.problem, simulation.make_batches()[0]
    times: list[float] = []
    while len(times) < REPEATED and (sum(times) < AT_MOST_S or len(times) < 2):
        batch = batches(len(times))
        begun_s = time.perf_counter()
        problem.gradient(problem.x0, batch, (0, 0, len(times)))
        if config.device == "cuda":
            torch.cuda.synchronize()
        times.append(time.perf_counter() - begun_s)
    simulation.close()
    return Own(problem.x0.numel(), statistics.median(times[1:]))
