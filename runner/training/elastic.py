"""Training on real processes that may fail and return (`failures.collective=continue`)."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any, cast

import torch
import torch.distributed as dist
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.core.elastic.joining import State, admit, join
from distsgd.core.elastic.membership import ExcludedError, Membership, PeerSettings
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.elastic.sums import Sum, name_of
from distsgd.core.missed import Missed
from distsgd.core.real import interfaces
from distsgd.core.serialization import decode, encode
from distsgd.core.vectors import as_it_is
from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.divergence import ends_runs, has_diverged
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runs.files import Row, RowWriter, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.attendance import shares_optimizer
from distsgd.runner.runtimes.elastic.worker import Alone, ElasticWorker
from distsgd.runner.runtimes.virtual.failure_injection import copied
from distsgd.runner.schema import Config
from distsgd.runner.training.checkpointing import count_attempt
from distsgd.runner.training.components import assemble
from distsgd.runner.training.elastic_evaluation import evaluate, table_of
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.summary import gpu_of, summarise


def train_elastically(config: Config, folder: Path, device: torch.device, rank: int) -> None:
    """Take part in the run until it has finished. A worker that the others have excluded joins again."""
    run = RunFolder(folder)
    seat = PeerSettings(
        Rendezvous(folder), rank, config.workers, _address(config), config.detection_s, config.launcher.timeout_s
    )

    def is_over() -> bool:
        if SIGNALS.number is not None:
            raise HaltedError(0, SIGNALS.number)
        return run.summary_file.exists()

    with _own_group():
        while not is_over():
            life = Incarnation(config, run, device, rank)  # built first, so that the others never wait for it
            with contextlib.closing(life), contextlib.suppress(ExcludedError):
                if joined := join(seat, lambda: (checkpoints.newest(folder) or {}).get("step"), is_over):
                    with contextlib.closing(joined[0]):
                        life.live(*joined)


@contextlib.contextmanager
def _own_group() -> Iterator[None]:
    """Give DDP a process group that holds only this process."""
    os.environ["GLOO_SOCKET_IFNAME"] = interfaces.LOOPBACK
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)  # type: ignore[attr-defined]
    yield
    dist.destroy_process_group()


def _address(config: Config) -> str | None:
    """Return the address to listen on, or None for all of them."""
    several_machines = config.launcher.on_slurm or config.launcher.rendezvous is not None
    interfaces.settle_variables(several_machines=several_machines)
    if (several_machines or config.launcher.emulated) and (names := os.environ.get("GLOO_SOCKET_IFNAME")):
        return next(address for address, name in interfaces.addresses().items() if name == names.split(",")[0])
    return None if several_machines else "127.0.0.1"


class Incarnation:
    """A worker from the moment it joins until it is excluded or the run ends."""

    def __init__(self, config: Config, run: RunFolder, device: torch.device, rank: int) -> None:
        self.config, self.run = config, run
        self.parts = parts = assemble(config, device, Alone(rank, config.workers), ElasticWorker)
        self.worker, self.is_gossip = cast("ElasticWorker", parts.worker), config.gossips
        self.steps = EvaluationSteps.of(config.evaluation.every, parts.iterations_per_epoch, config.epochs)
        self.calibration = parts.dataset.batches(parts.sampler, rank, config.seed)
        self.journal = Journal(run.path, rank, goes_on=True)
        self.recorder = Recorder(self.journal, config, self.worker, parts.iterations_per_epoch, "wall")
        self.x, self.saved_at, self.is_donor = parts.problem.x0, 0, False
        if device.type == "cuda":  # compile and choose kernels now, while nobody waits for this worker
            buffers = self.worker.buffers()
            parts.problem.backward(self.x, parts.batches(0))
            self.worker.set_buffers(buffers)

    @property
    def leads(self) -> bool:
        """Whether this is the first worker that is present. It writes what the run has only once."""
        return min(self.worker.team.current().members) == self.worker.rank

    def live(self, team: Membership, start: State | int) -> None:
        worker = self.worker
        worker.enter(team)
        if isinstance(start, int):
            count_attempt(self.run.path, gpu_of(self.config), team.current().members.values())
        if not isinstance(start, int):
            self._adopt(start)
        elif start:
            self._resume(start)
        else:
            worker.sums.of(torch.zeros(1), worker.everyone.ranks, 0)  # all clocks start together
            self.parts.clock.restart()
        whence = f", with the state of {'a checkpoint' if isinstance(start, int) else 'a living worker'}" * bool(start)
        print(f"worker {worker.rank} begins at step {worker.step}{whence}", flush=True)
        if not isinstance(start, int):
            start.clear()  # the caller would keep its vectors until the run ends
        for x in self.parts.iterates():
            self.x, team.step = x, worker.step
            self.recorder.step()
            if worker.step >= self.steps.last:
                self.x = as_it_is(x)
            elif self.steps.is_due(worker.step) and not self._evaluate():
                break
            else:
                self._between_steps()
        self._finish()

    def _evaluate(self) -> bool:
        """Evaluate, and return whether training goes on."""
        self.recorder.catch_up()
        with self.parts.clock.paused():
            scores = evaluate(self.parts, self.calibration, self.config.evaluation, self.x, last=False)
        if ends_runs(self.config) and has_diverged(scores):
            return False
        self._record(scores)
        return True

    def _record(self, scores: Row) -> None:
        if self.leads:
            self.journal.evaluations = RowWriter(self.run.evaluations_file, flush_s=0.0, goes_on=True)
        self.recorder.evaluation(scores)
        if self.journal.evaluations is not None:
            self.journal.evaluations.close()
            self.journal.evaluations = None

    def _between_steps(self) -> None:
        """After a meeting, this worker's state stands for all. So it can be saved or handed over."""
        worker, every = self.worker, self.config.checkpoint_every
        if SIGNALS.number is not None:
            if self._must_save():
                self._save()
            raise HaltedError(worker.step, SIGNALS.number)
        has_met, worker.has_met = worker.has_met or self.is_gossip, False
        if has_met and every is not None and (not self.saved_at or worker.step // every > self.saved_at // every):
            self.saved_at = worker.step  # the first checkpoint comes early, because the run fails without one
            if self.leads:
                self._save()
        if has_met:
            admitted = admit(worker.team, self._state, from_neighbour=self.is_gossip, padding=worker.wire.padding)
            self.is_donor = bool(admitted)

    def _must_save(self) -> bool:
        """Return whether to save before leaving. A living worker of lower rank would save or train on instead."""
        team = self.worker.team
        before = [name for rank, name in team.current().members.items() if rank < team.rank]
        if not self.is_donor and team.hears_anew(before):  # a new leader may not have received its state yet
            return False
        return bool((checkpoints.newest(self.run.path) or {"step": 0})["step"] < self.worker.step)

    def _save(self) -> None:
        folder, step, file = self.run.path, self.worker.step, self.run.evaluations_file
        checkpoints.begin(folder, step)
        checkpoints.save(folder, step, 0, self._state() | {"evaluations": file.stat().st_size if file.exists() else 0})
        checkpoints.complete(folder, step, restarts=self._restarts)

    @property
    def _restarts(self) -> int:
        return int((read_json(self.run.attempts_file) or {"begun": 1})["begun"]) - 1

    def _state(self) -> State:
        worker, last = self.worker, self.worker.sums.last.get(name_of(self.worker.everyone.ranks))
        self.recorder.catch_up()
        return {
            "state": encode(copied(worker.state)),  # without messages in flight
            "x": self.x,
            "optimizer": worker.optimizer.state_dict() if shares_optimizer(self.parts.algorithm) else None,
            "buffers": worker.buffers(),
            "counters": [worker.step, worker.exchanges],
            "last_sum": last and tuple(last),  # another member may still ask for it
            "missed": asdict(worker.missed),
            "split": worker.breakdown.state(),
            "recorder": self.recorder.state(),
            "clock_s": self.parts.clock.now(),
        }

    def _resume(self, step: int) -> None:
        saved = checkpoints.load(self.run.path, step, 0, torch.device("cpu"))
        if self.leads:  # later evaluations belong to steps that are taken again
            kept = saved["journal"]["evaluations"] if "worker" in saved else saved["evaluations"]
            RowWriter(self.run.evaluations_file, kept=kept).close()
        if "worker" not in saved:
            self._adopt(saved)
            return
        saved = checkpoints.load(self.run.path, step, self.worker.rank, self.parts.problem.device)  # of release 2
        self.worker.load(saved["worker"])
        self.recorder.load(saved["recorder"])
        self.parts.clock.restart(saved["clock_s"])
        self.saved_at = step

    def _adopt(self, saved: State) -> None:
        """Continue from another worker's state, at its place in the schedule."""
        worker, device = self.worker, self.parts.problem.device
        state, self.x = tree_map_only(Tensor, lambda x: x.to(device, copy=True), (saved["state"], saved["x"]))
        worker.state = decode(state)
        if self.is_gossip:
            cast("Any", self.parts.algorithm).replace(worker.state, as_it_is(self.x))
        worker.step, worker.exchanges = saved["counters"]
        worker.team.exchanges, self.saved_at = worker.exchanges, worker.step
        worker.saved, worker.missed = {"state": encode(worker.state)}, Missed(**saved["missed"])
        if saved["last_sum"]:
            worker.sums.remember(name_of(worker.everyone.ranks), Sum(*saved["last_sum"]))
        worker.set_buffers(saved["buffers"])
        if saved["optimizer"] is None:
            worker.optimizer.begin_again(worker.step)
        else:
            worker.optimizer.load_state_dict(saved["optimizer"])
        worker.breakdown.load(saved["split"])
        self.recorder.load(saved["recorder"])
        self.parts.clock.restart(saved["clock_s"])

    def _finish(self) -> None:
        worker, parts, team = self.worker, self.parts, self.worker.team
        self.recorder.catch_up()
        self.recorder.close()
        final = evaluate(parts, self.calibration, self.config.evaluation, self.x, last=True)
        late_s = 0.0 if worker.modelled is None else worker.modelled.late_s
        table, present = table_of(worker, [*self.recorder.totals(), late_s, worker.missed.time_s])
        worker.missed.time_s = float(table[present, -1].max())
        self.journal.rows.flush()

        def is_written() -> bool | None:
            return self.run.summary_file.exists() or (team.refresh() and self.leads) or None

        team.wait(is_written, "the summary")  # stay until then, in case the first worker fails
        if not self.run.summary_file.exists():
            self._record(final)
            final["batch_norm"] = self.config.evaluation.batch_norm if parts.problem.buffers() else None
            late = None if worker.modelled is None else float(table[present, -2].mean())
            more = worker.breakdown.staleness, self._restarts, late, worker.missed.summary(worker.size)
            summary = summarise(self.config, table[present, :-2], final, parts.iterations_per_epoch, *more)
            write_json(self.run.path / "absences.json", {"absences": worker.missed.absences})
            write_json(self.run.summary_file, summary)

    def close(self) -> None:
        self.worker.close()
        self.journal.close()
        self.parts.batches.close()
        self.calibration.close()
