"""Training on real processes that may fail and return (`failures.collective=continue`)."""

import contextlib
import gc
import os
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

from distsgd.core.elastic import snapshot
from distsgd.core.elastic.joining import State, admit, join
from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.elastic.membership import ExcludedError, Membership, PeerSettings
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.real import interfaces
from distsgd.core.real.mesh import Mesh
from distsgd.core.serialization import encode
from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import Row, RowWriter, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.attendance import shares_optimizer
from distsgd.runner.schema import Config
from distsgd.runner.training.checkpointing import count_attempt
from distsgd.runner.training.components import assemble
from distsgd.runner.training.evaluation import Evaluator
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.summary import gpu_of, summarise
from distsgd.runner.training.train import take_steps


def train_elastically(config: Config, folder: Path, device: torch.device, rank: int) -> None:
    """Take part in the run as the process `rank`, until it has finished. An excluded worker joins again."""
    run, host = RunFolder(folder), _address(config)

    def is_over() -> bool:
        return SIGNALS.number is not None or run.summary_file.exists()

    def live_once(settings: PeerSettings) -> None:
        incarnation = Incarnation(config, run, device, rank)  # built first, so that the others never wait for it
        with contextlib.closing(incarnation), contextlib.suppress(ExcludedError):
            if joined := join(settings, lambda: (checkpoints.newest(folder) or {}).get("step"), is_over):
                with contextlib.closing(joined[0]):
                    incarnation.live(*joined)

    with _local_group(config, rank) as local:
        times = config.detection_s, config.launcher.timeout_s
        settings = PeerSettings(Rendezvous(folder), rank // local.size, config.workers, host, *times, local)
        while not local.of_first(is_over()):
            live_once(settings)
            gc.collect()  # an excluded worker frees its model before it builds the next
        if (number := local.of_first(SIGNALS.number)) is not None:
            raise HaltedError(0, number)


@contextlib.contextmanager
def _local_group(config: Config, rank: int) -> Iterator[LocalGroup]:
    """Make the processes of this worker torch's default group. The supervisor names the file in which they meet."""
    if (size := config.gpus_per_worker) == 1:
        yield LocalGroup()
        return
    os.environ["GLOO_SOCKET_IFNAME"] = interfaces.LOOPBACK
    backend = "gloo" if config.backend == "gloo" else "cpu:gloo,cuda:nccl"
    address, timeout = Path(os.environ["DISTSGD_WORKER_STORE"]), timedelta(seconds=config.launcher.timeout_s)
    store = dist.FileStore(str(address), size)  # type: ignore[attr-defined]
    dist.init_process_group(backend, store=store, rank=rank % size, world_size=size, timeout=timeout)
    yield LocalGroup(dist.group.WORLD)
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
        mesh = Mesh(config.gpus_per_worker, str(config.backend), place=(rank, config.ranks))
        self.parts = parts = assemble(config, device, mesh)
        self.worker = parts.worker
        self.calibration = parts.dataset.batches(parts.sampler, rank, config.seed)
        self.evaluator = Evaluator(mesh, parts.problem, parts.dataset, self.calibration, config.evaluation)
        self.journal = Journal(run.path, rank, goes_on=True)
        self.recorder = Recorder(self.journal, config, self.worker, parts.iterations_per_epoch, "wall")
        self.saved_at, self.is_donor = 0, False
        if device.type == "cuda":  # compile and choose kernels now, while nobody waits for this worker
            buffers = self.worker.buffers()
            parts.problem.backward(parts.x, parts.batches(0))
            self.worker.set_buffers(buffers)

    @property
    def leads(self) -> bool:
        """Whether this is the first worker that is present. All its processes must ask together."""
        return self.local.all(self.membership.leads)

    def live(self, team: Membership, start: State | int) -> None:
        worker, self.membership, self.local = self.worker, team, team.local
        self.transport = ElasticTransport(worker, team)
        self.peers = self.evaluator.peers = PresentPeers(self.transport)
        if isinstance(start, int) and self.local.rank == 0:
            count_attempt(self.run.path, gpu_of(self.config), self.membership.view.members.values())
        if not isinstance(start, int):
            self._adopt(start)
        elif start:
            self._resume(start)
        else:
            self.peers.processes()  # all clocks start together
            self.parts.clock.restart()
        whence = f", with the state of {'a checkpoint' if isinstance(start, int) else 'a living worker'}" * bool(start)
        print(f"worker {worker.rank} begins at step {worker.step}{whence}", flush=True)
        if not isinstance(start, int):
            start.clear()  # the caller would keep its vectors until the run ends
        for _ in take_steps(self.config, self.parts, self.recorder, self._evaluate, self._record):
            is_excluded, signal = self.local.largest(not self.membership.is_member, SIGNALS.number or 0)
            if is_excluded:
                raise ExcludedError
            self.membership.step = worker.step
            if worker.step < worker.draws:
                self._between_steps(signal)
        self._finish()

    def _evaluate(self, last: bool = False) -> Row:
        return self.evaluator.evaluate(self.parts.x, self.parts.centre, last, self.worker.breakdown.bytes_sent)

    def _record(self, scores: Row) -> None:
        if self.leads and self.local.rank == 0:
            self.journal.evaluations = RowWriter(self.run.evaluations_file, flush_s=0.0, goes_on=True)
        self.recorder.evaluation(scores)
        if self.journal.evaluations is not None:
            self.journal.evaluations.close()
            self.journal.evaluations = None

    def _between_steps(self, signal: int) -> None:
        """After a mean over all workers, this worker's state stands for all. So it can be saved or handed over."""
        worker, every, gossips = self.worker, self.config.checkpoint_every, self.config.gossips
        if signal:
            if self.local.of_first(self._must_save()):
                self._save()
            raise HaltedError(worker.step, signal)
        stands_for_all, self.transport.has_synchronized = self.transport.has_synchronized or gossips, False
        if not stands_for_all:
            return
        if every is not None and (not self.saved_at or worker.step // every > self.saved_at // every):
            self.saved_at = worker.step  # the first checkpoint comes early, because the run fails without one
            if self.leads:
                self._save()
        start_s = worker.clock.host_s()
        self.is_donor = bool(admit(self.membership, self._state, from_neighbour=gossips, padding=worker.wire.padding))
        if self.is_donor:
            handover_s = worker.clock.host_s() - start_s
            worker.breakdown.wait_s += handover_s
            worker.missed.time_s += handover_s

    def _must_save(self) -> bool:
        """Return whether to save before leaving. A living worker of lower rank would save or train on instead."""
        before = [name for rank, name in self.membership.view.members.items() if rank < self.membership.rank]
        is_needless = not self.is_donor and self.membership.hears_anew(before)  # a new leader may lack its state
        if is_needless or not self.membership.is_member:
            return False
        return bool((checkpoints.newest(self.run.path) or {"step": 0})["step"] < self.worker.step)

    def _save(self) -> None:
        folder, step, file, state = self.run.path, self.worker.step, self.run.evaluations_file, self._state()
        if self.local.all(self.membership.is_member) and self.local.rank == 0:  # or a pending mean has ended alone
            checkpoints.begin(folder, step)
            checkpoints.save(folder, step, 0, state | {"evaluations": file.stat().st_size if file.exists() else 0})
            checkpoints.complete(folder, step, restarts=self._restarts)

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
            "recorder": self.recorder.state(),
            "clock_s": self.parts.clock.now(),
        }

    def _resume(self, step: int) -> None:
        saved = checkpoints.load(self.run.path, step, 0, torch.device("cpu"))
        if self.leads and self.local.rank == 0:  # later evaluations belong to steps that are taken again
            kept = saved["journal"]["evaluations"] if "worker" in saved else saved["evaluations"]
            RowWriter(self.run.evaluations_file, kept=kept).close()
        if "worker" not in saved:
            self._adopt(saved)
            return
        saved = checkpoints.load(self.run.path, step, self.parts.mesh.rank, self.parts.problem.device)  # of release 2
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
        self.recorder.load(saved["recorder"])
        self.parts.clock.restart(saved["clock_s"])

    def _finish(self) -> None:
        worker, parts, membership = self.worker, self.parts, self.membership
        self.recorder.catch_up()
        self.recorder.close()
        final = self._evaluate(last=True)
        late_s = 0.0 if worker.modelled is None else worker.modelled.late_s
        table = torch.stack([*self.peers.table([*self.recorder.totals(), late_s, worker.missed.time_s]).values()])
        worker.missed.time_s = float(table[:, -1].max())
        self.journal.rows.flush()
        if not self.local.all(membership.is_member):
            raise ExcludedError
        # Stay until the summary is written, in case the first worker fails.
        must_write = membership.must_write(
            lambda: self.run.summary_file.exists() or not membership.is_member, "the summary"
        )
        if must_write:
            self._record(final)
        if must_write and self.local.rank == 0:
            final["batch_norm"] = self.config.evaluation.batch_norm if parts.problem.buffers() else None
            late = None if worker.modelled is None else float(table[:, -2].mean())
            more = worker.breakdown.staleness, self._restarts, late, worker.missed.summary(worker.size)
            summary = summarise(self.config, table[:, :-2], final, parts.iterations_per_epoch, *more)
            write_json(self.run.path / "absences.json", {"absences": worker.missed.absences})
            write_json(self.run.summary_file, summary)
        self.local.all(True)  # until then, no process of this worker may leave

    def close(self) -> None:
        self.worker.close()
        self.journal.close()
        self.parts.batches.close()
        self.calibration.close()


Life = Incarnation  # the released name
