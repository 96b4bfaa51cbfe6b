"""Timing only, without simulating a step that takes what an earlier one took.

Where nothing is random, a synchronous method sends the same every few steps: a cycle. When a worker's next step ends
follows from when the last ones did, by differences alone. So once a cycle has taken all workers as long as those
before it, all later ones do too. A long run is simulated as a short one, and the cycles left out are put back into its
middle: its beginning and its end are those of the whole. Where two things happen at the same moment, the last bits of a
clock decide which is first; there a simulation of all steps may leave its pace for a while, and this does not.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass

import numpy as np
import torch

from distsgd.algorithms.worker import Vector
from distsgd.runner.cluster import make
from distsgd.runner.config import iterations, select
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.configuration.graphs import make_graph
from distsgd.runner.machine.clock import Split
from distsgd.runner.runtimes.virtual.simulator import VirtualWorker
from distsgd.runner.schema import Config
from distsgd.runner.training.recording import Recorder
from distsgd.runner.training.simulation import Simulation

WINDOW = 4
"""Cycles that are compared: on what was before these no next one depends, as no message is under way for so long."""
SAME = 1e-12
"""By what part of a run's time two cycles may differ, from rounding."""
GROWTH = 4
"""So many times as long is the next trial, where the pace has not become steady."""
TURNS = (1, 2, 3, 4)
GAIN = 3
"""A run is at least so many times as long as a trial: else trials would cost more than they save."""


@dataclass
class Steps:
    """What all workers of a run have done after each of their steps: arrays (workers, steps + 1).

    Args:
        backlog_s: for how long the network cards of its node had still to work then.
        after: a worker's last times, where it has collected messages after its last step.
        staleness: what was merged how late, by all: until the cut, some steps before it, and the end.
    """

    end_s: np.ndarray
    wait_s: np.ndarray
    bytes_sent: np.ndarray
    backlog_s: np.ndarray
    after: dict[int, tuple[float, float, int]]
    staleness: dict[int, Counter[int]]

    @property
    def counters(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        return self.end_s, self.wait_s, self.bytes_sent


@dataclass
class Pace:
    """A whole run, told by a shorter one.

    Args:
        steps: of the shorter one.
        cut: the step after which cycles were left out.
        left_out: how many.
    """

    steps: Steps
    cycle: int
    cut: int
    left_out: int

    @property
    def length(self) -> int:
        """Of the whole run, in steps."""
        return int(self.steps.end_s.shape[1]) - 1 + self.left_out * self.cycle

    @property
    def step_s(self) -> float:
        """How long a step takes in the middle of the run."""
        return float(self.steps.end_s[0, self.cut] - self.steps.end_s[0, self.cut - self.cycle]) / self.cycle

    @property
    def staleness(self) -> Counter[int]:
        """What was merged how late in the whole run."""
        until = self.steps.staleness
        a_cycle = until[self.cut] - until[self.cut - self.cycle]
        return until[max(until)] + Counter({age: count * self.left_out for age, count in a_cycle.items()})

    def at(self, rank: int, step: int) -> tuple[float, float, int]:
        """When a worker has taken a step, for how long it had waited, and what it had sent."""
        if step <= self.cut:
            place, cycles = step, 0
        elif step > self.cut + self.left_out * self.cycle:
            place, cycles = step - self.left_out * self.cycle, self.left_out
        else:
            cycles, place = divmod(step - self.cut - 1, self.cycle)
            place, cycles = self.cut - self.cycle + 1 + place, cycles + 1
        return self._later([each[rank, place] for each in self.steps.counters], rank, cycles)

    def after(self, rank: int) -> tuple[float, float, int] | None:
        """The same at the very end, where a worker has collected messages after its last step."""
        known = self.steps.after.get(rank)
        return None if known is None else self._later([*known], rank, self.left_out)

    def _later(self, values: list[float], rank: int, cycles: int) -> tuple[float, float, int]:
        if cycles:
            each = [counter[rank, self.cut] - counter[rank, self.cut - self.cycle] for counter in self.steps.counters]
            values = [value + cycles * more for value, more in zip(values, each, strict=True)]
        end_s, wait_s, bytes_sent = values
        return float(end_s), float(wait_s), round(bytes_sent)


class Replayed:
    """A worker of the whole run, as its recorder reads it."""

    is_away = False
    loss = None
    lr = 1.0
    suspended_s = 0.0

    def __init__(self, pace: Pace, rank: int) -> None:
        self.pace, self.rank, self.draw = pace, rank, 0
        self.split, self.clock, self.now_s = Split(), self, 0.0

    def now(self) -> float:
        return self.now_s

    def _stand(self, counters: tuple[float, float, int]) -> None:
        self.now_s, self.split.wait_s, self.split.bytes_sent = counters

    def play(self, recorder: Recorder) -> None:
        """Go through those steps that leave a trace in the records."""
        length = self.pace.length
        while self.draw < length:
            self.draw = min(length, recorder.next_draw)
            if recorder.warm_s is None:
                self.draw = min(self.draw, max(recorder.warm_at, 1))
            self._stand(self.pace.at(self.rank, self.draw))
            recorder.step()
        if (after := self.pace.after(self.rank)) is not None:
            self._stand(after)
            recorder.step()


def find(config: Config) -> Pace | None:
    """How long each step of a run takes that has no problem; None where steps do not repeat, or too few do."""
    config = Config.of(config)
    if not _is_regular(config):
        return None
    per_epoch = make.iterations_per_epoch(config)
    cycle, length = _cycle_of(config, per_epoch), iterations(config, per_epoch)
    if cycle is None:
        return None
    window = WINDOW * cycle
    while True:
        # Workers may take turns in waiting for each other: then all is as before only after several cycles.
        turns = [turn for turn in TURNS if 2 * turn * cycle <= window]
        least, unit = 3 * window, math.lcm(*turns) * cycle  # to get going, to be compared, and to come to an end
        simulated = least + (length - least) % unit
        if GAIN * simulated > length:
            return None
        cut = simulated - window
        steps = _simulated(config, simulated, [cut - turn * cycle for turn in turns], cut)
        for turn in turns:
            if _is_steady(steps, turn * cycle, cut, window):
                return Pace(steps, turn * cycle, cut, (length - simulated) // (turn * cycle))
        window *= GROWTH


def _is_regular(config: Config) -> bool:
    """Whether nothing happens by chance, or once, or by code of the user's, whose steps may differ from its base's."""
    compute = make.compute(config)
    by_chance = compute.distribution != "constant" or compute.trace or compute.transient_probability
    losing = any(select(config, f"cluster.{link}.loss") for link in ("inter", "intra"))
    once = config.failures["plan"] or any("loss" in link for link in config.cluster.get("links") or [])
    by_user = config.code
    return not (config.asynchronous or by_chance or compute.sleep_ranks or losing or once or by_user)


def _cycle_of(config: Config, per_epoch: int) -> int | None:
    """After how many steps all workers send the same again, to the same."""
    algorithm = make_algorithm(config)
    own = getattr(algorithm, "cycle", None)
    graph = make_graph(config, algorithm, config.workers, per_epoch)
    its = 1 if graph is None else getattr(graph, "period", None)
    return None if own is None or its is None else math.lcm(own, its)


def _simulated(config: Config, steps: int, before: list[int], cut: int) -> Steps:
    """A run of so many steps, of which those from one of `before` to the cut will be repeated."""
    simulation = Simulation(config, torch.device("cpu"), steps)
    found: list[list[tuple[float, float, int, float]]] = [[(0.0, 0.0, 0, 0.0)] for _ in simulation.cluster.workers]
    network = simulation.cluster.network
    engine, staleness = simulation.cluster.engine, {step: Counter[int]() for step in (*before, cut, steps)}

    def yielded(worker: VirtualWorker, _: Vector) -> None:
        own, split = found[worker.rank], worker.split
        own.append((engine.now, split.wait_s, split.bytes_sent, network.backlog_s(worker.rank, engine.now)))
        if split.staleness and len(own) - 1 in staleness:
            staleness[len(own) - 1].update(split.staleness)

    simulation.run(yielded)
    simulation.close()
    staleness[steps] = sum((worker.split.staleness for worker in simulation.cluster.workers), Counter[int]())
    after = {rank: each.pop()[:3] for rank, each in enumerate(found) if len(each) > steps + 1}
    counters = np.array(found, dtype=np.float64)
    end_s, wait_s, bytes_sent, backlog_s = counters.transpose(2, 0, 1)
    return Steps(end_s, wait_s, bytes_sent, backlog_s, after, staleness)


def _is_steady(steps: Steps, cycle: int, cut: int, window: int) -> bool:
    """Whether each cycle in a window before the cut took as long as the one before, and all workers alike."""
    before, after = slice(cut - window, cut + 1 - cycle), slice(cut - window + cycle, cut + 1)
    tolerance = SAME * steps.end_s.max()
    for counter in steps.counters:
        passed = counter[:, after] - counter[:, before]
        alike = passed[:1, :1] if counter is steps.end_s else passed[:, :1]
        if np.abs(passed - alike).max() > tolerance:
            return False
    return bool(np.abs(steps.backlog_s[:, after] - steps.backlog_s[:, before]).max() <= tolerance)
