"""Checkpoints of real processes: when to save one, what it holds, and how to resume from it."""

import contextlib
import hashlib
import logging
import os
import platform
import shutil
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.core.real.store import default_store
from distsgd.core.suspension import SUSPENSIONS
from distsgd.runner.emulation.timetable import announce
from distsgd.runner.errors import UnwritableError
from distsgd.runner.runs import checkpoints, saved_model
from distsgd.runner.runs.files import read_json, write_json, write_text
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.meeting import apart
from distsgd.runner.runs.shared_tensors import Content, Gather, without_copies
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.by_time import Timer
from distsgd.runner.training.components import Parts
from distsgd.runner.training.evaluation import gather, gather_json
from distsgd.runner.training.outside_state import OutsideState
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.summary import gpu_of

log = logging.getLogger("distsgd")


class Checkpointer:
    """Saves and restores the state of one process. Creating it resumes from the newest checkpoint, if there is one."""

    def __init__(self, parts: Parts, config: Config, folder: Path) -> None:
        self.parts, self.config, self.folder = parts, config, folder
        self.restarts = count_attempt(folder, gpu_of(config)) - 1 if parts.mesh.rank == 0 else 0
        self.last_saved, self.outside = -1, OutsideState(parts.worker, parts.algorithm)
        self.saved = saved = self._read_newest()  # readers pop its vectors, so that their memory is freed
        if saved:
            parts.worker.load(saved.pop("worker"))
            self.outside.load(saved.pop("outside", None))
            if parts.batch_queue is not None:
                parts.batch_queue.before = saved["claimed"]
        self.every, self.last_due = config.checkpoint_every, parts.worker.step
        self.timer = Timer(config.checkpoint_every_s)
        self.recorder: Recorder | None = None  # servers record nothing
        if not parts.mesh.is_server:
            if saved.get("evaluations"):  # their file may have been cut, as by a power failure
                write_text(RunFolder(folder).evaluations_file, saved["evaluations"])
            journal = Journal(folder, parts.mesh.rank, saved=saved.get("journal"))
            self.recorder = Recorder(journal, config, parts.worker, parts.iterations_per_epoch, "wall")
            if saved:
                self.recorder.load(saved["recorder"])

    def _read_newest(self) -> dict[str, Any]:
        store, rank = default_store(), self.parts.mesh.rank
        if rank == 0:  # it chooses for all, because nodes may see different states of a shared disk
            newest = checkpoints.newest(self.folder)
            store.set("checkpoint", str(newest["step"]) if newest else "")
        step = store.get("checkpoint").decode()
        if not step:
            return {}
        device, self.last_saved = self.parts.problem.device, int(step)
        if not self.parts.worker.memory.offloads:
            return checkpoints.load(self.folder, int(step), rank, device)
        saved = checkpoints.load(self.folder, int(step), rank, torch.device("cpu"))
        x, saved["x"] = saved["x"], saved["x"].to(device)  # the state must get the same copy, not another one
        state = saved["worker"]["state"]
        saved["worker"]["state"] = tree_map_only(Tensor, lambda each: saved["x"] if each is x else each, state)
        return saved

    def start_clock(self) -> None:
        """Start the training clocks of all processes together, at the checkpoint's time."""
        SUSPENSIONS.share(default_store().clone())
        dist.barrier()
        self.parts.clock.restart(self.saved.get("clock_s", 0.0))
        self.timer.restart()
        if self.config.launcher.emulated and self.parts.mesh.rank == 0:
            announce(self.config, self.parts.clock, default_store().clone())

    def is_due(self) -> bool:
        """Return True once each time the step passes a multiple of `checkpoint_every`, except at the end."""
        step = self.parts.worker.step
        if self.every is None or step // self.every <= self.last_due // self.every:
            return False
        self.last_due = step
        return step < self.parts.worker.draws

    def save(
        self, x: Tensor, snapshots: dict[str, Any] | None = None, *, keeps_reducer: bool = False, by_time: bool = False
    ) -> int:
        """Save a checkpoint and return its step. All processes must call this together.

        Nobody has asked for a checkpoint `by_time`, so the run goes on if it cannot be written.
        """
        parts, recorder = self.parts, self.recorder
        # Asynchronous workers are at different steps. The largest can recur, and must not overwrite a whole checkpoint.
        step = self.last_saved = max(int(gather([parts.worker.step]).max()), self.last_saved + 1)
        is_first = parts.mesh.rank == 0 or (apart(self.folder) and parts.mesh.rank % self.config.gpus_per_node == 0)
        if is_first:  # in its folder
            checkpoints.begin(self.folder, step)
        dist.barrier()

        def own() -> Content:
            content = own_part(parts, recorder, x, keeps_reducer=keeps_reducer, checks=by_time and parts.mesh.rank == 0)
            content |= {"epochs": snapshots, "claimed": None if parts.batch_queue is None else parts.batch_queue.taken}
            content["outside"] = self.outside.save()
            if parts.mesh.rank == 0:
                content["evaluations"] = RunFolder(self.folder).evaluations_file.read_text(encoding="utf-8")
            return content

        is_saved = save_part(self.config, self.folder, step, parts.mesh.rank, own, gather_json, by_time=by_time)
        is_whole = bool(gather([is_saved]).all())
        if is_first:
            conclude(self.folder, step, self.restarts, is_whole=is_whole, by_time=by_time)
        dist.barrier()
        self.timer.restart()
        return step


def own_part(parts: Parts, recorder: Recorder | None, x: Tensor, *, keeps_reducer: bool, checks: bool) -> Content:
    """Return what a process needs to resume with the same bits. If it `checks`, refuse a method that could not."""
    if checks and parts.worker.state is None:
        raise TypeError("the method could not resume, because it passes no state to worker.restore")
    return {
        "worker": parts.worker.save(keeps_reducer),
        "x": x,
        "recorder": recorder and recorder.state(),
        "journal": recorder and recorder.journal.state(parts.worker.step),
        "clock_s": parts.clock.stopped_s,
    }


def save_part(
    config: Config, folder: Path, step: int, rank: int, own: Callable[[], Content], of_all: Gather, *, by_time: bool
) -> bool:
    """Write one process's part of a checkpoint, and return whether that worked. All must call this together."""

    def in_folder(hashes: list[str]) -> dict[int, list[str]]:
        found, size = of_all(hashes), config.gpus_per_node
        return {other: found[other] for other in found if other // size == rank // size} if apart(folder) else found

    content: Content = {}
    with failure_logged(by_time):
        content = own()
    distinct = without_copies(content, rank, in_folder)
    with failure_logged(by_time):
        if content:
            checkpoints.save(folder, step, rank, distinct)
            return True
    return False


@contextlib.contextmanager
def failure_logged(by_time: bool) -> Iterator[None]:
    """Let a run outlive a checkpoint by time if the disk is full, or if the method's state cannot be saved."""
    try:
        yield
    except (UnwritableError, TypeError) as error:
        if not by_time:
            raise
        log.warning("distsgd: training goes on without this checkpoint (checkpoint_every_s): %s", error)


def conclude(folder: Path, step: int, restarts: int, *, is_whole: bool, by_time: bool) -> None:
    """Mark a checkpoint as complete, or free its space if a process could not write its part."""
    if not is_whole:
        shutil.rmtree(checkpoints.file_of(folder, step, 0).parent, ignore_errors=True)
        return
    with failure_logged(by_time):
        checkpoints.complete(folder, step, restarts=restarts, **({"by_time": True} if by_time else {}))


def remove_unneeded(config: Config, folder: Path) -> None:
    """Free the space of a finished run's checkpoints by time, unless its model or another machine may need them."""
    is_needed = config.checkpoint_every or config.launcher.rendezvous or saved_model.report(folder).problem
    if not is_needed and (checkpoints.newest(folder) or {}).get("by_time"):
        shutil.rmtree(folder / "checkpoints", ignore_errors=True)


def count_attempt(folder: Path, gpu: str | None = None, names: Collection[str] = ()) -> int:
    """Record this start of the run, and return the number of starts so far.

    If workers may die, each calls this with the `names` of those that start together. Their start counts once.
    """
    file = RunFolder(folder).attempts_file
    names = [hashlib.sha256(name.encode()).hexdigest()[:16] for name in names]  # a name would let a reader join
    record = read_json(file) or {"begun": 0}
    earlier: int = record["begun"]
    if not set(names).isdisjoint(record.get("names", ())):
        return earlier
    process = {"host": platform.node(), "pid": os.getpid(), "gpu": gpu}
    write_json(file, {"begun": earlier + 1, **process, **({"names": [*names]} if names else {})})
    return earlier + 1
