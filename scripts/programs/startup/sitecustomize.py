"""Records a program's optimizer steps from outside, kills it once, or paces it until the killed one is back.

Python runs this file at its start. It watches only torch, so it trusts neither distsgd nor a framework.
It sees the optimizers of `torch.optim`, and loaders with numbered samples.
"""

import atexit
import json
import os
import signal
import sys
import time
import weakref
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

COMPARED_WEIGHTS = 1000
STEPS_ALONE = 4  # the survivor takes these at full speed, so that the other machine misses a round
WHILE_STARTING_S = 60  # the longest pause after a step, until the other machine has an optimizer again
WHILE_JOINING_S = 3  # the same, until it has taken a step


class Outage:
    """The kill and the return of machine 1. The machines tell each other of them through files."""

    def __init__(self, folder: Path, machine: int, kill_at: int) -> None:
        self.folder = folder
        self.machine = machine
        self.kill_at = kill_at
        self.is_returning = machine == 1 and (folder / "killed").exists()

    def after_new_optimizer(self) -> None:
        if self.is_returning:
            (self.folder / "started").touch()

    def after_step(self, steps: int) -> None:
        if self.is_returning:
            (self.folder / "returned").touch()
        elif self.machine == 1 and steps == self.kill_at:
            (self.folder / "killed").touch()
            os.kill(os.getpid(), signal.SIGKILL)
        elif self.machine == 0 and steps >= self.kill_at + STEPS_ALONE:
            self._wait_for("started", WHILE_STARTING_S)
            self._wait_for("returned", WHILE_JOINING_S)

    def _wait_for(self, name: str, limit_s: float) -> None:
        deadline_s = time.monotonic() + limit_s
        while not (self.folder / name).exists() and time.monotonic() < deadline_s:
            time.sleep(0.05)


class Recorder:
    """The writer of one process's record: a line of JSON for each step, and one for the weights at its exit."""

    def __init__(self, torch: Any, folder: Path, machine: int, outage: Outage | None) -> None:
        self.torch = torch
        self.outage = outage
        self.file = folder / f"{machine}-{os.environ.get('RANK', 0)}-{time.time_ns()}.jsonl"
        self.optimizers: weakref.WeakSet[Any] = weakref.WeakSet()  # without the copies on which distsgd tries steps
        self.datasets: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()  # each optimizer's, by id
        self.samples: dict[int, list[int]] = {}  # read since the last step, by the dataset's id
        self.last_dataset = 0
        self.noise: int | None = None  # None unless a backward pass has come since the last step
        self.parameters: list[Any] = []
        self.first_weights: Any = None
        self.steps = 0

    def install(self) -> None:
        optim = self.torch.optim
        call_after(optim.Optimizer, "__init__", self.note_optimizer)
        call_after(self.torch.autograd, "backward", self.note_backward)
        call_after(self.torch.utils.data._utils.fetch._MapDatasetFetcher, "fetch", self.note_batch)
        with_workers = self.torch.utils.data.dataloader._MultiProcessingDataLoaderIter
        with_workers._next_index = self._ordering(with_workers._next_index)
        for kind in optim.Optimizer.__subclasses__():
            if kind.__module__.startswith("torch.optim."):
                kind.step = self._recorded(kind.step)
        atexit.register(self.note_weights)

    def _recorded(self, original: Callable[..., Any]) -> Callable[..., Any]:
        def step(optimizer: Any, closure: Any = None) -> Any:  # distsgd skips global hooks and `functools.wraps`
            loss = original(optimizer, closure)
            if optimizer in self.optimizers and self.noise is not None:
                self.note_step(optimizer)
            return loss

        return step

    def _ordering(self, original: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Workers fetch in other processes, so note the indices that they are sent."""

        def next_index(iterator: Any) -> Any:
            indices = original(iterator)
            if indices is not None:
                self._note_samples(iterator._dataset, indices)
            return indices

        return next_index

    def note_optimizer(self, optimizer: Any, *_: object) -> None:
        self.optimizers.add(optimizer)
        if self.outage:
            self.outage.after_new_optimizer()

    def note_backward(self, *_: object) -> None:
        self.noise = zlib.crc32(self.torch.get_rng_state().numpy())

    def note_batch(self, fetcher: Any, indices: Any) -> None:
        self._note_samples(fetcher.dataset, indices)

    def _note_samples(self, dataset: Any, indices: Any) -> None:
        if self.torch.is_grad_enabled():  # a script may also evaluate on its training data
            self.last_dataset = id(dataset)
            self.samples.setdefault(self.last_dataset, []).extend(self.torch.as_tensor(indices).flatten().tolist())

    def note_step(self, optimizer: Any) -> None:
        """An optimizer's training data is the dataset that was read last before its first step."""
        is_first = optimizer not in self.datasets
        samples = self.samples.get(self.datasets.setdefault(optimizer, self.last_dataset), [])
        self._write(lr=float(optimizer.param_groups[0]["lr"]), samples=samples, noise=self.noise)
        self.parameters = [each for group in optimizer.param_groups for each in group["params"]]
        self.first_weights = self._weights() if is_first else self.first_weights
        self.samples = {}
        self.noise = None
        self.steps += 1
        if self.outage:
            self.outage.after_step(self.steps)

    def note_weights(self) -> None:
        if self.parameters:
            weights = self._weights()
            change = (weights - self.first_weights)[:: len(weights) // COMPARED_WEIGHTS | 1].tolist()
            self._write(weights=zlib.crc32(weights.numpy()) if weights.isfinite().all() else None, change=change)

    def _weights(self) -> Any:
        return self.torch.cat([each.detach().float().flatten() for each in self.parameters])

    def _write(self, **line: object) -> None:
        with self.file.open("a") as file:
            file.write(json.dumps(line) + "\n")


def call_after(owner: Any, name: str, note: Callable[..., None]) -> None:
    original = getattr(owner, name)

    def call(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        note(*arguments)
        return result

    setattr(owner, name, call)


def record(torch: Any) -> None:
    folder = Path(os.environ["PROGRAMS_RECORDS"])
    machine = int(os.environ["PROGRAMS_MACHINE"])
    kill_at = int(os.environ["PROGRAMS_KILL_AT"])
    Recorder(torch, folder, machine, Outage(folder, machine, kill_at) if kill_at else None).install()


class Finder:
    """An import hook that starts the recording once the program has imported torch."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]  # distsgd's hook must see torch too
        spec: Any = next(filter(None, (each.find_spec(name, path, target) for each in later if name == "torch")), None)
        if spec is not None:
            call_after(spec.loader, "exec_module", record)
        return spec


if __name__ == "sitecustomize" and "PROGRAMS_RECORDS" in os.environ:
    sys.meta_path.insert(0, Finder())
