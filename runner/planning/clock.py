"""How long a step takes, and the bandwidth that a share of computing needs: answers of the virtual clock."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any

import torch

from distsgd.algorithms.blocks import Blocks
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.algorithms.streaming_diloco import StreamingDiLoCo
from distsgd.runner.cluster import make
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.errors import ConfigError, DistsgdError
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config
from distsgd.runner.training import repetition
from distsgd.runner.training.simulation import Simulation

SAMPLED = 96
"""Steps of a method whose steps do not repeat."""
CYCLES = 100
"""From one meeting to the next, in the search for a pace: with compressed means, steps may never quite repeat."""
GRID = [10 ** (place / 4) for place in range(20, 53)]
"""Bandwidths that are looked at first, in bytes per second: answers to one question serve others."""
OF_INTERVALS = ("period", "H", "tau", "T", "K2")
"""What papers call the steps between two meetings."""
BUCKETS = 100
"""Of a gradient, at most: the thousands of a large model's take as long in the end."""


def has_interval(config: Config) -> bool:
    """Whether a method meets every `period` local steps, and nothing else happens in between."""
    config = Config.of(config)
    algorithm: Any = make_algorithm(config)
    meets = isinstance(algorithm, Blocks | StreamingDiLoCo)
    return meets and type(algorithm.base) is LocalSteps and not algorithm.base.by_speed


def can_meet_every(config: Config, interval: int) -> bool:
    """Whether that `period` suits its other settings."""
    changed: Any = config | {"algorithm": config.algorithm | {"period": interval}}
    try:
        make_algorithm(changed)
    except ConfigError:
        return False
    return True


@dataclass
class Asked:
    """A method on a cluster whose links are as fast as one likes.

    Args:
        interval: local steps between two meetings, of a method that `has_interval`; None: as it is.
    """

    config: Config
    interval: int | None = None
    known: dict[float | None, float] = field(default_factory=dict, repr=False)

    @property
    def gradient_s(self) -> float:
        return float(make.compute(self.config).seconds or 0.0)

    @property
    def steps_between(self) -> int | None:
        """Two meetings of workers that train alone in between; None for a method without any such."""
        settings = self.config.algorithm
        return self.interval or next((int(settings[name]) for name in OF_INTERVALS if settings.get(name)), None)

    def step_s(self, bandwidth: float | None = None) -> float:
        """Seconds a step; None: on the cluster's own links."""
        if bandwidth not in self.known:
            try:
                self.known[bandwidth] = self._ask(bandwidth)
            except DistsgdError:
                raise
            except Exception as error:  # a method of the user's may raise anything
                raise ConfigError(
                    f"{chosen(self.config, 'algorithm')}: fails in a plan ({type(error).__name__}: {error}). A plan "
                    "trains nothing and has no named layers, see problem=none in docs/virtual-cluster.md; to time a "
                    "method that needs them, run it with launcher=simulated and a model"
                ) from error
        return self.known[bandwidth]

    def _ask(self, bandwidth: float | None) -> float:
        config = Config(dict(self.config))
        if bandwidth is not None:
            config["cluster"] = _faster(config.cluster, bandwidth)
        nbytes = config.cost["message_bytes"] or 0
        config["cost"] = config.cost | {"bucket_bytes": max(config.cost["bucket_bytes"], nbytes // BUCKETS)}
        period, alone_s = 1, 0.0
        if self.interval is not None:
            algorithm: Any = make_algorithm(self.config)
            if isinstance(algorithm, StreamingDiLoCo):  # steps while nothing is under way take their own time alone
                period = min(self.interval, algorithm.fragments * (algorithm.overlap + 1))
                alone_s = (self.interval - period) * self.gradient_s
            else:  # as many gradients in a row are one that takes as long
                config["cost"] = config.cost | {"seconds_per_gradient": self.interval * self.gradient_s}
            config["algorithm"] = config.algorithm | {"period": period}
            config["epochs"] = CYCLES * period / make.iterations_per_epoch(self.config)
        repeated = period if self.interval else self.steps_between or 1
        sampled = 2 * repeated * max(4, SAMPLED // (2 * repeated))  # each half has whole periods
        return (period * _pace_s(Config(config), sampled) + alone_s) / (self.interval or 1)

    def needed(self, computing: float) -> float:
        """The least bandwidth at which that share of the time is spent computing; infinite where none does."""
        wanted_s = self.gradient_s / computing * (1 + 1e-9)
        low, high = 0, len(GRID) - 1
        if self.step_s(GRID[high]) > wanted_s:
            return math.inf
        if self.step_s(GRID[low]) <= wanted_s:
            return GRID[low]
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (low, middle) if self.step_s(GRID[middle]) <= wanted_s else (middle, high)
        # With the time of a byte a step's grows in straight pieces: it lies on the one before, or near the chord.
        slow, fast = GRID[low], GRID[high]
        for ends in ((GRID[max(low - 1, 0)], slow), None):
            at = min(max(self._where(wanted_s, *(ends or (slow, fast))), slow), fast)
            slow, fast = (slow, at) if self.step_s(at) <= wanted_s else (at, fast)
        return self._where(wanted_s, slow, fast)

    def _where(self, wanted_s: float, slow: float, fast: float) -> float:
        """The bandwidth at which a step would take so long, on a straight line through these two."""
        slow_s, fast_s = self.step_s(slow), self.step_s(fast)
        part = (wanted_s - fast_s) / (slow_s - fast_s) if slow_s > fast_s else 0.0
        per_byte = 1 / fast + part * (1 / slow - 1 / fast)
        return 1 / per_byte if per_byte > 0 else math.inf


def _pace_s(config: Config, sampled: int) -> float:
    """Seconds a step; where steps do not repeat, of so many."""
    pace = repetition.find(config)
    if pace is not None:
        return pace.step_s
    simulation = Simulation(config, torch.device("cpu"), sampled)
    engine, ends_s = simulation.cluster.engine, [0.0]
    simulation.run(lambda worker, x: ends_s.append(engine.now) if worker.rank == 0 else None)
    simulation.close()
    if config.asynchronous:  # nobody waits for what is under way, which has to arrive all the same
        return engine.now / sampled
    half = sampled // 2  # by then it is in its stride; at its end all meet once more
    return (ends_s[sampled] - ends_s[half]) / (sampled - half)


def _faster(cluster: dict[str, Any], bandwidth: float) -> dict[str, Any]:
    """The same cluster on links between its nodes of that bandwidth."""
    usual = cluster["inter"]["bandwidth"]
    changed = {"inter": cluster["inter"] | {"bandwidth": bandwidth}}
    if cluster.get("reduction_link") is not None:
        share = cluster["reduction_link"]["bandwidth"] / usual
        changed["reduction_link"] = cluster["reduction_link"] | {"bandwidth": share * bandwidth}
    return cluster | changed
