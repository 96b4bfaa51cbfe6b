"""The times of a stacked run: virtual workers replay its trace, and the steps that only repeat are extrapolated."""

from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import partial

import numpy as np
import torch

from distsgd.runner.cluster import make
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.repetition import WINDOW, counters_of, steady_cycle
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.events.worker import VirtualWorker
from distsgd.runner.simulator.stacked.trace import Step, Trace, layout_of, replay
from distsgd.runner.simulator.task import Task

MOST_COMPARED = 2**22  # workers times steps. A run that is not steady by then is simulated to its end


class Clock:
    """The virtual cluster that times a trace.

    `step_at` returns a step of the trace, and trains if that is not known yet. It returns None after the last.
    """

    def __init__(self, config: Config, task: Task, trace: Trace, step_at: Callable[[int], Step | None]) -> None:
        self.simulation = Simulation(config, torch.device("cpu"), like=task)
        self.may_repeat, self.step_at = make.compute(config).is_steady, step_at
        self.workers = workers = self.simulation.cluster.workers
        self.begun = [0] * len(workers)  # the steps that each worker has replayed, or begun to
        self.left_out = 0  # the steps that none has replayed
        self.ended: list[deque[tuple[float, ...]]] = [deque() for _ in workers]  # each worker's counters
        self.lacking = len(workers)  # those without counters for the next step
        whole, compresses = layout_of(task.replicas.problem.x0[None]), bool(config.compression)
        for worker in workers:
            worker.clients_at = None  # the trace has all that the clients mean for the times
            run = replay(worker, partial(self._next_step, worker.rank), trace.mixings, whole, compresses)
            run = worker.codec.steps(run) if worker.codec else run
            self.simulation.cluster.start(worker, run, partial(self._note, worker))

    def _next_step(self, rank: int) -> Step | None:
        self.begun[rank] += 1
        return self.step_at(self.begun[rank] - 1 + self.left_out)

    def _note(self, worker: VirtualWorker, _: object) -> None:
        self.lacking -= not self.ended[worker.rank]
        self.ended[worker.rank].append(counters_of(worker))

    def _simulated(self) -> Iterator[np.ndarray]:
        while True:
            self.simulation.cluster.engine.run(lambda: self.lacking)
            if self.lacking:
                return
            counters = np.array([each.popleft() for each in self.ended])
            self.lacking = sum(not each for each in self.ended)
            yield counters

    def steps(self) -> Generator[np.ndarray]:
        """Yield the workers' `counters_of` after each step, as (workers, 4)."""
        history: list[np.ndarray] = []
        enough, done, gained, known = 2 * WINDOW, 0, np.zeros(()), 0
        with closing(self.simulation):
            for counters in self._simulated():
                done += 1
                if known:  # it was extrapolated, but the trace changed within its cycle
                    known -= 1
                    continue
                yield counters + gained
                if self.may_repeat and enough * len(self.workers) <= MOST_COMPARED:
                    history.append(counters)
                if len(history) == enough:
                    if cycle := self._cycle(history[enough // 2 - 1 :], done):
                        growth = history[-1] - history[-1 - cycle]
                        count = yield from self._repeated([each + gained for each in history[-cycle:]], growth)
                        cycles, known = divmod(count, cycle)
                        self.left_out += cycles * cycle
                        gained = gained + cycles * growth
                        history.clear()
                    enough *= 2

    def _cycle(self, history: list[np.ndarray], done: int) -> int | None:
        """Return the number of steps after which both the trace and the times repeat, if they do."""
        window = len(history) - 1
        steps = [self.step_at(at + self.left_out) for at in range(done - window, max(self.begun))]
        periods = range(1, window // WINDOW + 1)
        period = next((each for each in periods if steps[each:] == steps[:-each]), window)
        return steady_cycle(np.stack(history, 1), period)

    def _repeated(self, cycle: list[np.ndarray], growth: np.ndarray) -> Generator[np.ndarray, None, int]:
        """Go on with a cycle while the trace does, also for the worker that is furthest ahead. Return the count."""
        count, ahead = 0, max(self.begun) + self.left_out
        while self.step_at(ahead + count) is self.step_at(ahead + count - len(cycle)) is not None:
            cycles, place = divmod(count, len(cycle))
            yield cycle[place] + (cycles + 1) * growth
            count += 1
        return count
