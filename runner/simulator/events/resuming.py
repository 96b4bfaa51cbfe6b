"""Checkpoints of the event engine. Taking one pauses no worker, so it changes no number and no simulated time.

Workers are coroutines in the middle of their steps, and those cannot be stored. But the order of events does not depend
on the values of vectors. So a checkpoint holds the number of events so far, and the values of all tensors. To resume,
the run replays these events with made-up gradients and without evaluations, and then overwrites its tensors.

The checkpoint also has a hash of everything that is no tensor. If the replay ends in another state, as with a method
that branches on a gradient's value, the run starts again.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.algorithms.worker import Plus, Vector
from distsgd.core.member import Buffers
from distsgd.core.torch_shortcuts import keep_shared
from distsgd.runner.machine.shortage import lacks_memory
from distsgd.runner.problems.randomness import get_generators, set_generators
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.stopping import Progress
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.evaluate import Evaluator
from distsgd.runner.simulator.events.evaluations import EvaluatedRun
from distsgd.runner.simulator.events.heap import Heap, heap_of
from distsgd.runner.simulator.events.processes import Modules
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.gradients.sources import Gradients, Source, Work
from distsgd.runner.simulator.task import Task
from distsgd.runner.training.by_time import Timer
from distsgd.runner.training.checkpointing import failure_logged
from distsgd.runner.training.recording import Recorder

Saved = dict[str, Any]


class ReplayError(Exception):
    """The replay has not led to the state of the checkpoint."""


def has_checkpoint(folder: Path) -> bool:
    """Return whether the newest checkpoint of a run is one of the event engine."""
    return (checkpoints.newest(folder) or {}).get("engine") == "events"


def load(folder: Path) -> Saved | None:
    """Return the newest checkpoint. Remove those of the stacked engine, whose rows are about to be overwritten."""
    if has_checkpoint(folder) and (newest := checkpoints.newest(folder)):
        return checkpoints.load(folder, newest["step"], 0, torch.device("cpu"))
    shutil.rmtree(folder / "checkpoints", ignore_errors=True)
    return None


@dataclass(slots=True, eq=False)
class GradientRequest:
    """A gradient that a worker has asked for. It has `work` unless it is replayed, or `loaded` from a checkpoint."""

    source: ResumableSource
    arguments: tuple[Vector, Sequence[int], int, int, Plus | None]  # of `Source.begin`
    work: Work | None
    number: int
    loaded: Gradients | None = None

    def result(self) -> Gradients:
        return self.source.hand_out(self)


class ResumableSource(Source):
    """Keeps track of what a source owes to the workers, and makes gradients up while a checkpoint is replayed.

    A source computes all requested gradients when the first of them is due. That changes buffers, and may decide which
    gradients share a pass. So a checkpoint stores those that are computed, and the others are requested again.
    """

    def __init__(self, source: Source, saved: Saved | None) -> None:
        self.source, self.replayed = source, saved
        self.open: dict[int, GradientRequest] = {}
        self.begun = self.computed = 0  # the numbers of requests
        self.loss: Tensor | None = None  # any, for its type
        self.losses_read: list[float] = []
        self._noise: Tensor | None = None

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        work = None if self.replayed else self.source.begin(x, ranks, slot, draw, plus)
        self.open[self.begun] = request = GradientRequest(self, (x, ranks, slot, draw, plus), work, self.begun)
        self.begun += 1
        return request

    def hand_out(self, request: GradientRequest) -> Gradients:
        self.open.pop(request.number, None)
        if request.number >= self.computed:
            self.computed = self.begun
        losses, gradients = self._result(request)
        self.loss = losses[0]
        return tuple(losses), tuple(gradients)

    def _result(self, request: GradientRequest) -> Gradients:
        if self.replayed is None:
            return request.loaded or request.work.result()  # type: ignore[union-attr]
        x, ranks, *_ = request.arguments
        if self._noise is None:  # zeros would make a method divide by zero
            self._noise = (1e-3 * torch.randn(x.shape, generator=torch.Generator())).to(x)
        return [self.replayed["loss"].to(x.device, copy=True) for _ in ranks], [self._noise.clone() for _ in ranks]

    def read(self, loss: Tensor) -> float:
        """Return a loss for the method. It may decide who sends what, so a replay gets the true one."""
        self.losses_read.append(self.replayed["losses_read"][len(self.losses_read)] if self.replayed else float(loss))
        return self.losses_read[-1]

    def forget(self, ranks: Sequence[int]) -> None:
        self.open = {number: each for number, each in self.open.items() if each.arguments[1][0] not in ranks}
        self.source.forget(ranks)

    def buffers_of(self, ranks: Sequence[int]) -> list[Buffers]:
        return self.source.buffers_of(ranks)

    def set_buffers(self, ranks: Sequence[int], buffers: list[Buffers]) -> None:
        self.source.set_buffers(ranks, buffers)

    def save(self, ranks: Sequence[int]) -> Saved:
        results = {number: self._result(each) for number, each in self.open.items() if number < self.computed}
        own = tree_map_only(Tensor, torch.clone, {"results": results, "loss": self.loss})  # the heap may have them too
        return {**own, "buffers": self.buffers_of(ranks), "losses_read": self.losses_read}

    def go_on(self, ranks: Sequence[int], device: torch.device) -> None:
        """End the replay. The vectors have their true values by now."""
        saved = tree_map_only(Tensor, lambda x: x.to(device, copy=True), self.replayed)
        self.replayed = self._noise = None
        self.set_buffers(ranks, saved["buffers"])
        for number, request in self.open.items():
            if number < self.computed:
                request.loaded = saved["results"][number]
            else:
                request.work = self.source.begin(*request.arguments)


class Checkpoints:
    """Saves a run by time, between two of its events. If it has been `saved`, it first replays the run until then."""

    def __init__(self, run: EvaluatedRun, folder: Path, saved: Saved | None) -> None:
        self.run, self.folder, self.saved = run, folder, saved
        self.simulation, self.journal = run.simulation, run.recorders[0].journal
        self.source = ResumableSource(self.simulation.source, saved and saved["source"])
        self.ranks, self.timer = range(self.simulation.config.ranks), Timer(self.simulation.config.checkpoint_every_s)
        self.events = self.step = 0  # the step is that of the last checkpoint

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run the simulation inside this context. It raises a `ReplayError` if the run has to start again."""
        self.simulation.learn_from(self.source)
        self.simulation.cluster.read_loss, self.simulation.before_event = self.source.read, self._before_event
        self.journal.is_muted = self.saved is not None
        try:
            yield
        except Exception as error:
            if self.saved is None or isinstance(error, ReplayError | OSError) or lacks_memory(error):
                raise
            raise ReplayError(f"{type(error).__name__}: {error}") from error  # a true error will come again
        if self.saved is not None:
            raise ReplayError("the run has ended before its checkpoint")

    def _before_event(self) -> bool:
        self.events += 1
        if self.saved is not None:
            if self.events == self.saved["events"]:
                self._restore(self.saved)
        elif self.timer.is_due and self.source.loss is not None and self._furthest() > self.step:
            self.step = self._furthest()
            with failure_logged(by_time=True):
                self._save()
            self.timer.restart()
        return True

    def _furthest(self) -> int:
        return max(worker.step for worker in self.simulation.cluster.workers)

    def _heap(self) -> Heap:
        requests = [(number, each.arguments) for number, each in self.source.open.items()]
        constant = Config, Task, type(self.simulation.task.clients_at), Evaluator
        saved_apart = Checkpoints, Source, GradientRequest, Replicas, Recorder
        modules = [each.imported_later() for each in self.simulation.processes.by_rank.values()]
        return heap_of((self.run, requests, self.source.computed, modules), (*constant, *saved_apart, Modules))

    def _save(self) -> None:
        heap = self._heap()
        content = {
            "events": self.events,
            "outline": heap.outline,
            "tensors": heap.values(),
            "source": self.source.save(self.ranks),
            "generators": _generators(self._device),
            "of_processes": self.simulation.task.replicas.save_generators(),
            "journal": self.journal.state(self.step),
            "recorders": [(each.lost, asdict(each.progress)) for each in self.run.recorders],
        }
        checkpoints.begin(self.folder, self.step)
        with keep_shared(heap.tensors):
            checkpoints.save(self.folder, self.step, 0, content)
        checkpoints.complete(self.folder, self.step, by_time=True, engine="events")

    def _restore(self, saved: Saved) -> None:
        if (heap := self._heap()).outline != saved["outline"]:
            raise ReplayError("its method keeps or branches on a tensor's value, or the code has changed")
        heap.fill(saved["tensors"])
        self.source.go_on(self.ranks, self._device)
        _set_generators(saved["generators"], self._device)
        self.simulation.task.replicas.load_generators(saved["of_processes"])
        for recorder, (lost, progress) in zip(self.run.recorders, saved["recorders"], strict=True):
            recorder.lost, recorder.progress = lost, Progress(**progress)
        saved.clear()  # frees its vectors
        self.saved, self.step, self.journal.is_muted = None, self._furthest(), False
        self.timer.restart()

    @property
    def _device(self) -> torch.device:
        return self.simulation.cluster.workers[0].x0.device


def _generators(device: torch.device) -> list[Any]:
    """Return the states of the global generators, which a user's code may draw from."""
    return [*get_generators(), torch.cuda.get_rng_state(device) if device.type == "cuda" else None]


def _set_generators(states: list[Any], device: torch.device) -> None:
    *on_cpu, of_gpu = states
    set_generators(tuple(on_cpu))
    if of_gpu is not None and device.type == "cuda":
        torch.cuda.set_rng_state(of_gpu, device)
