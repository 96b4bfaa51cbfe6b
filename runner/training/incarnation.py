"""One life of a worker in a run whose workers may fail and return: its steps, its checkpoints and its end."""

import contextlib
import math
import os
import time
import zlib
from collections import deque
from functools import partial

import torch

from distsgd.core.elastic import snapshot
from distsgd.core.elastic.lifecycle import Lifecycle
from distsgd.core.elastic.membership import ExcludedError, Membership
from distsgd.core.elastic.packing import State, packed
from distsgd.core.elastic.settings import named
from distsgd.core.real.mesh import Mesh
from distsgd.core.serialization import encode
from distsgd.core.survival import shares_optimizer
from distsgd.runner.errors import HaltedError, RunFailedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs import checkpoints, saved_model
from distsgd.runner.runs.files import Row, RowWriter, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.meeting import NEEDS_ALL, apart
from distsgd.runner.runs.run import write_summary
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.by_time import Forecast, Timer, anyone_saves
from distsgd.runner.training.checkpointing import conclude, count_attempt, own_part, remove_unneeded, save_part
from distsgd.runner.training.components import assemble
from distsgd.runner.training.evaluation import Evaluator
from distsgd.runner.training.history import History, is_written, write_patiently
from distsgd.runner.training.outside_state import OutsideState
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.saving import Weights, save_model
from distsgd.runner.training.summary import gpu_of, summarise
from distsgd.runner.training.train import take_steps

SAVE_AGAIN_S = 10.0  # after a checkpoint has found the disk full


class Incarnation:
    """A worker from the moment it joins until it is excluded or the run ends."""

    def __init__(self, config: Config, run: RunFolder, device: torch.device, rank: int) -> None:
        self.config, self.run, self.is_apart = config, run, apart(run.path) is not None
        self.needs_all = self.is_apart and not config.is_elastic
        mesh = Mesh(config.gpus_per_worker, str(config.backend), place=(rank, config.ranks))
        self.parts = parts = assemble(config, device, mesh)
        self.worker, self.outside = parts.worker, OutsideState(parts.worker, parts.algorithm)
        self.evaluator = Evaluator(mesh, parts.problem, parts.dataset, parts.sampler, config)
        self.journal = Journal(run.path, rank, goes_on=True)
        self.history = self.journal.evaluations = History(run.evaluations_file)
        self.recorder = Recorder(self.journal, config, self.worker, parts.iterations_per_epoch, "wall")
        self.lifecycle = Lifecycle(self.worker, self._state, lambda: (parts.x, parts.problem.buffers().values()))
        self.saved_at, self.is_donor = 0, False
        self._unsaved_s: float | None = None  # when a checkpoint has failed
        if device.type == "cuda":  # compile and choose kernels now, while nobody waits for this worker
            buffers = self.worker.buffers()
            parts.problem.backward(parts.x, parts.batches(0))
            self.worker.set_buffers(buffers)

    @property
    def leads(self) -> bool:
        """Whether this is the first present worker of its folder. All its processes must ask together."""
        return self.local.all(self.membership.is_member and not self._before())

    def _before(self) -> list[str]:
        """Return the names of the members of lower rank that have the same folder."""
        own, per_folder = self.membership.rank, self.config.workers // (self.config.nodes if self.is_apart else 1)
        return [name for rank, name in self.membership.view.members.items() if own - own % per_folder <= rank < own]

    def live(self, team: Membership, start: State | int) -> None:
        worker, self.membership, self.local = self.worker, team, team.local
        self.transport = self.lifecycle.enter(team)
        self.transport.guard.may_leave &= not self.needs_all
        self.transport.membership.drops_stuck = not self.needs_all
        self.peers = self.evaluator.peers = self.lifecycle.peers
        if isinstance(start, int) and self.local.rank == 0:
            is_written(lambda: count_attempt(self.run.path, gpu_of(self.config), team.view.members.values()))
        if not isinstance(start, int):
            self._adopt(start)
        elif self.is_apart and not self.needs_all:
            start = self._resume_newest()
        elif start:
            self._resume(start)
        else:
            self.peers.processes()  # all clocks start together
            self.parts.clock.restart()
        self._store_history()  # any later evaluations belong to steps that are taken again
        whence = f", with the state of {'a checkpoint' if isinstance(start, int) else 'a living worker'}" * bool(start)
        self._log(f"begins at step {worker.step}{whence}")
        if not isinstance(start, int):
            start.clear()  # the caller would keep its vectors until the run ends
        self.timer = Timer(self.config.checkpoint_every_s)
        self.forecast = Forecast(self.timer, worker.step, self._of_first)
        for _ in take_steps(self.config, self.parts, self.recorder, self._evaluate, self._record):
            self._check_all()
            wants_to_save = self.timer.is_due and not self.needs_all and not self._before()
            is_excluded, signal, is_time, must_check = self.local.largest(
                not team.is_member, SIGNALS.number or 0, wants_to_save, anyone_saves(team, wants_to_save)
            )
            if is_excluded:
                self._keep_after_split()
                raise ExcludedError
            self.membership.step = worker.step
            if worker.step < worker.draws:
                self._between_steps(signal, bool(is_time), bool(must_check))
        self.membership.step = worker.step
        self._finish()

    def _keep_after_split(self) -> None:
        """Workers that this one had left out have left it out. It may be far ahead, so it offers them a checkpoint."""
        worker, folder = self.worker, self.run.path
        is_first = self.is_apart and worker.rank % (self.config.workers // self.config.nodes) == 0
        if self.local.of_first(is_first and not (self.membership.view.members or worker.faults.is_spoiled)):
            state = self._state()
            if self.local.rank == 0 and worker.step > max(checkpoints.steps(folder), default=0):
                is_written(lambda: self._write_checkpoint(state))

    def _write_checkpoint(self, state: State, by_time: bool = False) -> None:
        folder, step = self.run.path, self.worker.step
        checkpoints.begin(folder, step)
        checkpoints.save(folder, step, 0, state)
        checkpoints.complete(folder, step, restarts=self._restarts, **({"by_time": True} if by_time else {}))

    def _evaluate(self, last: bool = False) -> Row:
        parts, sent = self.parts, self.worker.breakdown.bytes_sent
        return self.evaluator.evaluate(parts.x, parts.centre, last, sent, recorded=self.worker.recorded)

    def _log(self, text: str) -> None:
        """One of several machines also shows this on its terminal."""
        with contextlib.suppress(OSError):
            print(
                f"{'distsgd: ' * (self.is_apart and not self.local.rank)}worker {self.worker.rank} {text}", flush=True
            )

    def _check_all(self) -> None:
        if self.needs_all and (gone := sorted({*range(self.config.workers)} - {*self.membership.view.members})):
            raise RunFailedError(f"{named(gone)} left at step {self.worker.step}; {NEEDS_ALL}")

    def _record(self, scores: Row) -> None:
        self._check_all()
        self.recorder.evaluation(scores)
        self._store_history()

    def _store_history(self) -> None:
        if self.leads and self.local.rank == 0:
            is_written(self.history.store)

    def _between_steps(self, signal: int, is_time: bool, must_check: bool) -> None:
        """After a mean over all workers, this worker's state stands for all. So it can be saved or handed over."""
        worker, every = self.worker, self.config.checkpoint_every
        if signal:
            if not self.needs_all and self.local.of_first(self._must_save()):
                self._save(is_last=True)
            raise HaltedError(worker.step, signal)
        if self.needs_all:
            if every is not None and worker.step // every > self.saved_at // every:
                self._save_each()
            elif self.forecast.is_due(worker.step):
                self._save_each(by_time=True)
            return
        saves = every is not None and (not self.saved_at or worker.step // every > self.saved_at // every)
        if not self.lifecycle.between_steps(saves=saves or must_check or self._unsaved_s is not None):
            self.is_donor &= not self.lifecycle.has_met
            return
        if saves:
            self.saved_at = worker.step  # the first checkpoint comes early, because the run fails without one
            if self.leads:
                self._save()
        elif is_time:
            self._save(by_time=True)
        elif self._unsaved_s and self.local.all(time.monotonic() - self._unsaved_s > SAVE_AGAIN_S) and self.leads:
            self._save()
        self.is_donor = (handover_s := self.lifecycle.admit()) is not None
        worker.breakdown.wait_s += handover_s or 0.0

    def _must_save(self) -> bool:
        """Return whether to save before leaving. A living worker of lower rank would save or train on instead."""
        before = self._before()
        is_needless = not self.is_donor and self.membership.hears_anew(before)  # a new leader may lack its state
        if is_needless or not self.membership.is_member or self.transport.guard.doubts(self.parts.x):
            return False
        return bool((checkpoints.newest(self.run.path) or {"step": 0})["step"] < self.worker.step)

    def _save(self, *, is_last: bool = False, by_time: bool = False) -> None:
        if self.membership.has_nan:  # the last checkpoint stays
            self.timer.restart()
            return
        write, is_saved = partial(self._write_checkpoint, self._state(), by_time), True
        if self.local.all(self.membership.is_member) and self.local.rank == 0:  # or a pending mean has ended alone
            if is_last:
                write_patiently(write, self.config.launcher.timeout_s)
            else:
                is_saved = is_written(write)
        self._unsaved_s = None if self.local.all(is_saved) else time.monotonic()
        self.timer.restart()

    def _save_each(self, *, by_time: bool = False) -> None:
        """Save what `Checkpointer` does, so that the run resumes with the same bits."""
        parts, folder, step = self.parts, self.run.path, self.worker.step

        def own() -> State:
            content = own_part(parts, self.recorder, parts.x, keeps_reducer=by_time, checks=by_time)
            return content | {"evaluations": self.history.text, "outside": self.outside.save()}

        self.recorder.catch_up()
        with parts.paused():
            is_saved = save_part(self.config, folder, step, parts.mesh.rank, own, self.peers.gather, by_time=by_time)
            is_whole = all(self.peers.table([is_saved]).values())
            self._check_all()
            if self.leads and self.local.rank == 0:
                conclude(folder, step, self._restarts, is_whole=is_whole, by_time=by_time)
        self.saved_at = step
        self.timer.restart()

    def _of_first(self, number: int) -> int:
        table = self.peers.table([number])
        return int(table[min(table)])

    @property
    def _restarts(self) -> int:
        return int((read_json(self.run.attempts_file) or {"begun": 1})["begun"]) - 1

    def _state(self) -> State:
        worker = self.worker
        self.recorder.catch_up()
        return snapshot.capture(self.transport, self.parts.algorithm, worker.state, worker.step, worker.exchanges) | {
            "x": self.parts.x,
            "optimizer": worker.optimizer.state_dict() if shares_optimizer(self.parts.algorithm) else None,
            "buffers": worker.buffers(),
            "split": worker.breakdown.state(),
            "recorded": worker.recorded,
            "recorder": self.recorder.state(),
            "clock_s": self.parts.clock.now(),
            "evaluations": self.history.text,
        }

    def _resume_newest(self) -> int:
        """Begin at the newest checkpoint on any member's machine, and return its step."""
        step = self.local.of_first(max(checkpoints.steps(self.run.path), default=0))

        def own() -> State:
            if not step:
                return {"counters": [0, 0], "last_sum": None}
            saved = checkpoints.load(self.run.path, step, 0, torch.device("cpu"))
            self.history.load(saved["evaluations"])
            return saved | {"evaluations": self.history.text, "last_sum": None}

        if "x" in (newest := self.lifecycle.newest(own)):
            self._adopt(newest)
        elif self.membership.entry[0].number > 0 and self.membership.entry[0].start is not None:
            raise RunFailedError(
                "all workers that had the current state are gone, and those that are here have no checkpoint. "
                "Type the command again on all machines. If none has a checkpoint, it starts from step 0"
            )
        else:
            self.parts.clock.restart()
        return self.worker.step

    def _resume(self, step: int) -> None:
        folder, rank = self.run.path, self.parts.mesh.rank
        saved = checkpoints.load(folder, step, rank if self.needs_all else 0, torch.device("cpu"))
        if "worker" not in saved:
            self._adopt(saved)
            return
        self.history.load(saved.get("evaluations", saved["journal"]["evaluations"]))
        del saved
        saved = checkpoints.load(folder, step, rank, self.parts.problem.device)  # it has a part for each process
        if self.needs_all:
            self.journal.rows.close()
            self.journal.rows = RowWriter(self.run.rows_file(rank), kept=saved["journal"]["rows"])
            self.parts.resume_at(saved["x"])
            self.outside.load(saved.get("outside"))
        self.worker.load(saved["worker"])
        self.recorder.load(saved["recorder"])
        self.parts.clock.restart(saved["clock_s"])
        self.saved_at = step

    def _adopt(self, saved: State) -> None:
        """Continue from another worker's state, at its place in the schedule."""
        worker, parts = self.worker, self.parts
        worker.state = snapshot.restore(self.transport, parts.algorithm, saved, saved["x"])
        iterate = parts.algorithm.iterate(worker.state) if parts.is_predictable else None  # type: ignore[attr-defined]
        parts.resume_at(saved["x"].to(parts.problem.device, copy=True) if iterate is None else iterate)
        worker.saved, self.saved_at = {"state": encode(worker.state)}, worker.step
        worker.set_buffers(saved["buffers"])
        if saved["optimizer"] is None:
            worker.optimizer.begin_again(worker.step)
        else:
            worker.optimizer.load_state_dict(saved["optimizer"])
        worker.breakdown.load(saved["split"])
        worker.recorded = {name: float(value) for name, value in saved.get("recorded", {}).items()}
        self.history.load(saved["evaluations"])
        self.recorder.load(saved["recorder"])
        self.parts.clock.restart(saved["clock_s"])

    def _finish(self) -> None:
        worker, parts, membership = self.worker, self.parts, self.membership
        self.recorder.catch_up()
        self.recorder.close()
        evaluated: deque[Weights] = deque(maxlen=1)  # the evaluation starts again if a worker fails
        self.evaluator.keep = evaluated.append if self.config.save_model else None
        final = self._evaluate(last=True)
        late_s = 0.0 if worker.modelled is None else worker.modelled.late_s
        table = torch.stack([*self.peers.table([*self.recorder.totals(), late_s, worker.missed.time_s]).values()])
        worker.missed.time_s = float(table[:, -1].max())
        if len(table) < self.config.ranks:
            self._check_all()
        if not self.local.all(membership.is_member):
            raise ExcludedError
        if len(table) < self.config.ranks:
            self._log(f"ENDS WITH ONLY {len(table) * worker.size // self.config.ranks} of {worker.size} workers")
        self._log(f"ends at step {worker.step}, with weights of checksum {_checksum(parts.x):08x}")
        write_patiently(self.journal.rows.store, self.config.launcher.timeout_s)
        self.lifecycle.end()
        if self.is_apart:  # each machine writes its own summary
            must_write = self.leads
            has_model = must_write and self._save_model(evaluated)
            holders = [rank for rank, row in self.peers.table([has_model]).items() if row[0]]  # all have the table
            if has_model and min(holders, default=math.inf) >= self.config.gpus_per_node:
                saved_model.write_report(self.run.path, saved_model.Report(must_travel=True))
            must_write = must_write or self.leads
        else:  # stay until the summary is written, in case the first worker fails
            must_write = membership.must_write(lambda: self._has_summary() or not membership.is_member, "the summary")
        if must_write and self.local.rank == 0:
            self._save_model(evaluated)
            final = self.recorder.evaluation(final)
            final["batch_norm"] = self.config.batch_norm if parts.problem.buffers() else None
            late = None if worker.modelled is None else float(table[:, -2].mean())
            missed = None if self.needs_all else worker.missed.summary(worker.size)
            more = worker.breakdown.staleness, self._restarts, late, missed
            summary = summarise(self.config, table[:, :-2], final, parts.iterations_per_epoch, *more)
            write_patiently(lambda: self._write_result(summary), self.config.launcher.timeout_s)
        elif self.is_apart and self.local.rank == 0:  # or the launcher would start this worker again
            membership.wait(lambda: self._has_summary() or None, "the summary")
        self.local.all(True)  # until then, no process of this worker may leave

    def _save_model(self, evaluated: deque[Weights]) -> bool:
        """Save the model in the worker's first process, unless that has tried it before."""
        if not evaluated or self.local.rank:
            return False
        return save_model(self.config, self.run.path, self.parts.problem, self.parts.dataset, evaluated.pop())

    def _has_summary(self) -> bool:
        with contextlib.suppress(OSError):  # NFS remembers that a file was missing, unless its folder is opened
            os.scandir(self.run.path).close()
        return self.run.summary_file.exists()

    def _write_result(self, summary: Row) -> None:
        self.history.store()
        if not self.needs_all:
            write_json(self.run.path / "absences.json", {"absences": self.worker.missed.absences})
        write_summary(self.run.path, summary)
        remove_unneeded(self.config, self.run.path)

    def close(self) -> None:
        self.worker.close()
        self.journal.close()
        self.parts.batches.close()


def _checksum(x: torch.Tensor) -> int:
    total = 0
    for piece in packed({"x": x.detach()}):
        total = zlib.crc32(piece.numpy().data, total)
    return total
