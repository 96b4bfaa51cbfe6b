"""All that one process of a run on real processes is made of."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import torch
import torch.distributed as dist

from distsgd.algorithms.worker import Algorithm, Vector
from distsgd.runner import config as configs
from distsgd.runner.cluster import make
from distsgd.runner.configuration.compressing import make_compression
from distsgd.runner.configuration.factories import make_algorithm, make_model, make_optimizer, make_sampler
from distsgd.runner.configuration.graphs import make_graph
from distsgd.runner.configuration.provenance import load_checked
from distsgd.runner.data.dataset import Batches, Dataset
from distsgd.runner.data.imagenet import TrainingBatches
from distsgd.runner.data.sampling import QueuedBatches, Sampler
from distsgd.runner.machine.clock import TrainingClock
from distsgd.runner.problem import Problem, make_problem
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.runtimes.real.driver import iterates
from distsgd.runner.runtimes.real.mesh import Mesh, SharedBatchQueue
from distsgd.runner.runtimes.real.modelled import Modelled
from distsgd.runner.runtimes.real.processes import ProcessWorker
from distsgd.runner.schema import Config
from distsgd.runner.training.proportions import whole_bytes


def _modelled(config: Config, worker: int, problem: Problem, own_bytes: int, clock: TrainingClock) -> Modelled:
    """What the work of a worker, or of a server, is to take on emulated hosts."""
    cost, seconds_of = make.cost(config), make.seconds_of(config)
    pauses = make.failures(config).pauses(worker, config.workers, make.workers_per_node(config))
    vector_bytes = make.vector_bytes(cost, problem.x0.nbytes)
    return Modelled(cost, partial(seconds_of, worker), vector_bytes, own_bytes, problem, pauses, clock)


def _attendance(config: Config, worker: ProcessWorker) -> Attendance | None:
    """What a worker whose workers come and go is seen through."""
    if not config.launcher.emulated or config.failures["collective"] != "continue":
        return None
    size = config.workers, make.workers_per_node(config)
    failures = make.failures(config)
    return Attendance(worker, [failures.absences(rank, *size) for rank in range(worker.size)])


@dataclass
class Parts:
    """All that one process of a run is made of."""

    mesh: Mesh
    dataset: Dataset
    sampler: Sampler
    batches: Batches
    problem: Problem
    algorithm: Algorithm
    clock: TrainingClock
    worker: ProcessWorker
    attendance: Attendance | None = None  # where workers come and go

    @property
    def iterations_per_epoch(self) -> int:
        return self.sampler.iterations_per_epoch

    @property
    def centre(self) -> Vector | None:
        """The centre of a method whose workers each have a copy of it."""
        centre = getattr(self.algorithm, "centre", None)
        return None if centre is None else centre(self.worker.state)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """All processes stop their clocks; one whose worker is away only when the others have got there."""
        if self.attendance is not None:
            self.worker.wire.timed(dist.barrier)
        with self.clock.paused():
            yield

    def iterates(self) -> Iterator[Vector]:
        """What the algorithm yields, step by step: running it is reading this."""
        worker = self.worker
        if self.attendance is not None:
            run = self.attendance.run(self.algorithm)
        else:
            run = self.algorithm.serve(worker) if worker.is_server else self.algorithm.run(worker)  # type: ignore[attr-defined]
        return iterates(run, worker.post.turn if worker.post is not None else None)


def assemble(config: Config, device: torch.device) -> Parts:
    """Make this process's parts of the resolved configuration, inside its process group. Collective."""
    config = Config.of(config)
    servers, asynchronous = config.servers, config.asynchronous
    mesh = Mesh(config.gpus_per_worker, str(config.backend), servers, asynchronous)
    assert mesh.ranks == config.ranks, f"{mesh.ranks} training processes, {config.ranks} are wanted"
    dataset = load_checked(config, mesh.rank)
    problem = make_problem(config, make_model(config, dataset), device)
    dataset = dataset.to(device, problem.dtype)
    sampler = make_sampler(config, dataset)
    shared = config.shares_work
    batches = dataset.batches(QueuedBatches(sampler, mesh.per_worker) if shared else sampler, mesh.rank, config.seed)
    if isinstance(batches, TrainingBatches) and not mesh.is_server:
        batches.start()  # before the clock does
    per_epoch = sampler.iterations_per_epoch
    algorithm = make_algorithm(config)
    compression = make_compression(config, algorithm)
    # The stream that computes, not the device: messages may stay under way while the clock is read.
    synchronize = (lambda: torch.cuda.current_stream().synchronize()) if device.type == "cuda" else None
    clock = TrainingClock(synchronize, config["launcher"].get("slower") or 1.0)
    modelled = None
    if config.launcher.emulated:
        own_bytes = whole_bytes(config, problem, algorithm, compression)
        modelled = _modelled(config, mesh.worker, problem, own_bytes, clock)
    worker = ProcessWorker(
        mesh,
        problem,
        batches,
        draws=configs.iterations(config, per_epoch),
        optimizer=make_optimizer(config, per_epoch, problem, serves=mesh.is_server),
        graph=make_graph(config, algorithm, mesh.workers, per_epoch),
        clock=clock,
        per_node=config.workers // config.nodes,
        per_epoch=per_epoch,
        seed=config.seed,
        claims=SharedBatchQueue(configs.iterations(config, per_epoch) * mesh.workers) if shared else None,
        asynchronous=asynchronous,
        timeout_s=config["launcher"].get("timeout_s", 1800.0),
        modelled=modelled,
    )
    worker.compress(compression, algorithm)
    return Parts(mesh, dataset, sampler, batches, problem, algorithm, clock, worker, _attendance(config, worker))
