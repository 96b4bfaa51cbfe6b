"""The parts that a resolved configuration names."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from distsgd.runner.build import build
from distsgd.runner.errors import ConfigError
from distsgd.runner.schedules import Span
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from torch import nn

    from distsgd.algorithms.worker import Algorithm
    from distsgd.runner.data.dataset import Dataset
    from distsgd.runner.data.sampling import Sampler
    from distsgd.runner.optimizer import LocalOptimizer
    from distsgd.runner.problem import Problem


def make_model(config: Config, dataset: Dataset) -> nn.Module:
    """The network, its initial parameters a function of the seed alone."""
    config = Config.of(config)
    from distsgd.runner.network import make_network

    return make_network(config.model, dataset.shape, dataset.classes, config.seed)


def make_sampler(config: Config, dataset: Dataset) -> Sampler:
    """Which sample when: see runner.data.sampling."""
    config = Config.of(config)
    sampler: Sampler = build(
        config.sampling,
        "sampling",
        dataset.train_labels,
        seed=config.seed,
        ranks=config.ranks,
        batch_size=config.batch_size,
    )
    return sampler


def make_algorithm(config: Config) -> Algorithm:
    config = Config.of(config)
    node = {key: value for key, value in config.algorithm.items() if key not in ("worker", "budget", "lr_per")}
    algorithm = build(node, "algorithm")
    if not hasattr(algorithm, "run") or not hasattr(algorithm, "topology"):
        raise ConfigError(
            f"algorithm._target_={node['_target_']}: an algorithm has a `topology` and an async generator "
            "`run(worker)`, see algorithms/worker.py"
        )
    return cast("Algorithm", algorithm)


def methods_in(algorithm: Algorithm) -> Iterator[Algorithm]:
    """A method, and those that it is made of."""
    yield algorithm
    for name in ("base", "first", "then"):
        if hasattr(algorithm, name):
            yield from methods_in(getattr(algorithm, name))


def make_optimizer(config: Config, iterations_per_epoch: int, problem: Problem, *, serves: bool) -> LocalOptimizer:
    """The local optimiser of a worker, or of a server."""
    config = Config.of(config)
    from distsgd.runner.optimizer import LocalOptimizer

    paced = serves or config.shares_work
    span = make_span(config, iterations_per_epoch)
    layers = None if serves and config.server.shards > 1 else problem.layers  # a part of a vector has none
    return LocalOptimizer(config.optimizer, config.schedule, problem.x0, span, layers=layers, paced=paced)


def make_span(config: Config, iterations_per_epoch: int) -> Span:
    config = Config.of(config)
    lr, reference_lr = config.optimizer["lr"], config.optimizer.get("reference_lr")
    return Span(config.epochs, iterations_per_epoch, reference_lr / lr if reference_lr else 1.0)
