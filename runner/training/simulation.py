"""Training on the virtual cluster: all workers of a run in this process."""

from __future__ import annotations

import copy
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Any

import torch

from distsgd.algorithms.worker import Algorithm, Group, Vector
from distsgd.runner import config as configs
from distsgd.runner.cluster import make
from distsgd.runner.configuration.compressing import make_compression
from distsgd.runner.configuration.factories import make_algorithm, make_model, make_optimizer, make_sampler
from distsgd.runner.configuration.graphs import make_graph
from distsgd.runner.configuration.provenance import load_checked
from distsgd.runner.data.dataset import Batches, Dataset
from distsgd.runner.errors import RunFailedError
from distsgd.runner.layered import placed
from distsgd.runner.machine.memory import seldom_collecting
from distsgd.runner.machine.resources import cores
from distsgd.runner.optimizer import LocalOptimizer
from distsgd.runner.problem import make_problem
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.runtimes.base import Saved
from distsgd.runner.runtimes.gradients import STAND_IN, Batched, NoGradients, Pool, Replicas, Source
from distsgd.runner.runtimes.virtual.failure_injection import Mishaps
from distsgd.runner.runtimes.virtual.messages import LocalBatchQueue
from distsgd.runner.runtimes.virtual.simulator import Cluster, VirtualWorker
from distsgd.runner.schema import Config
from distsgd.runner.training.proportions import whole_bytes


class Simulation:
    """All parts of a run on the virtual cluster.

    Args:
        config: resolved.
        device: that computes the gradients.
        steps: how many the workers take; None: those of the configuration.
    """

    def __init__(self, config: Config, device: torch.device, steps: int | None = None) -> None:
        config = Config.of(config)
        self.config, self.gpus_per_worker = config, config.gpus_per_worker
        self.size, self.processes = config.workers, config.ranks
        self.algorithm = make_algorithm(config)
        self.algorithms: dict[int, Algorithm] = {}  # each member's own, for it may remember something itself
        self.replicas: Replicas | None = None
        if config.timing_only:
            self.per_epoch = make.iterations_per_epoch(config)
            source: Source = NoGradients()
        else:
            source = self._make_source(device)
        problem = None if self.replicas is None else self.replicas.problem
        compression, cost = make_compression(config, self.algorithm), make.cost(config)
        self.cluster = Cluster(
            make.network(config),
            cost,
            make.seconds_of(config),
            source,
            vector_bytes=make.vector_bytes(cost, None if problem is None else problem.x0.nbytes),
            own_bytes=0 if problem is None else whole_bytes(config, problem, self.algorithm, compression),
            gpus_per_worker=self.gpus_per_worker,
            seed=config.seed,
        )
        if problem is not None:
            self.cluster.layers = placed(problem.layers)
        graph = make_graph(config, self.algorithm, self.size, self.per_epoch)
        everyone = Group(tuple(range(self.size)))
        draws = configs.iterations(config, self.per_epoch) if steps is None else steps
        self.claims = LocalBatchQueue(draws * self.size) if config.shares_work else None
        self.hold_at: int | None = None
        x0: Vector = STAND_IN if self.replicas is None else self.replicas.problem.x0  # type: ignore[assignment]

        def member(rank: int) -> VirtualWorker:
            per_node, servers = make.workers_per_node(config), config.servers
            where = self.cluster, rank, everyone, per_node, servers
            return VirtualWorker(*where, graph, draws, self.per_epoch, x0, self._make_optimizer(rank), self.claims)

        members = [member(rank) for rank in range(self.size + config.servers)]
        for each in members:
            each.compress(compression, self.algorithm)
        self.cluster.settle(members[: self.size], members[self.size :])
        self.source = source

    def _make_source(self, device: torch.device) -> Source:
        config = self.config
        dataset = load_checked(config)
        problem = make_problem(config, make_model(config, dataset), device)
        self.dataset: Dataset = dataset.to(device, problem.dtype)
        self.sampler = make_sampler(config, dataset)
        self.per_epoch = self.sampler.iterations_per_epoch
        threads = 1 if device.type == "cuda" else config["launcher"].get("threads") or cores()
        self.replicas = Replicas(problem, self.processes, threads, config.threads_per_worker)
        source = Batched if config.problem.batched else Pool
        return source(self.replicas, self.make_batches())

    def learn_from(self, source: Source) -> None:
        """Have the gradients from there; before anything begins."""
        self.source = self.cluster.source = source

    def make_batches(self) -> list[Batches]:
        """The training mini-batches of every rank."""
        return [self.dataset.batches(self.sampler, rank, self.config.seed) for rank in range(self.processes)]

    def _make_optimizer(self, rank: int) -> LocalOptimizer | None:
        if self.replicas is None:
            return None
        return make_optimizer(self.config, self.per_epoch, self.replicas.problem, serves=rank >= self.size)

    def run(
        self,
        yielded: Callable[[VirtualWorker, Vector], None],
        changed: Callable[[], None] = lambda: None,
        served: Callable[[VirtualWorker, Vector], None] = lambda server, x: None,
    ) -> None:
        """Run from the start of all workers to the end of the last.

        Args:
            yielded: called with each iterate of each worker.
            changed: called when a worker has died or returned.
            served: called with each iterate of a server.

        Raises:
            RunFailedError: a method waited in vain for a worker that is gone, or all are.
            DeadlockError: it waits for what will never happen.
        """
        self.start(yielded, changed, served)
        self.go_on()

    def go_on(self) -> None:
        """Go on to the end, or, with `hold_at`, until all workers are held and nothing is under way."""
        cluster = self.cluster
        with seldom_collecting():
            cluster.engine.run()
        if cluster.engine.held:  # an exchange that nobody waits for yet makes nothing happen when it arrives
            gathered_s = [worker.gathered_s for worker in cluster.workers]
            cluster.engine.now = max(cluster.engine.now, cluster.network.quiet_s, *gathered_s)
        if not any(worker.task for worker in self.cluster.workers):
            raise RunFailedError(f"no worker is alive after {self.cluster.engine.now:.6g} s of virtual time")

    def start(
        self,
        yielded: Callable[[VirtualWorker, Vector], None],
        changed: Callable[[], None] = lambda: None,
        served: Callable[[VirtualWorker, Vector], None] = lambda server, x: None,
    ) -> None:
        """Let all workers and servers begin: see `run`."""
        failures = make.failures(self.config)
        size = self.size, make.workers_per_node(self.config)
        plan = failures.happenings(*size)
        goes_on = failures.collective == "continue"
        absences = [failures.absences(rank, *size) for rank in range(self.size)] if goes_on else []
        if goes_on:
            plan = [each for each in plan if each.what in ("pauses", "resumes")]

        def own(member: VirtualWorker) -> Any:
            self.algorithms[member.rank] = copy.deepcopy(self.algorithm)
            return self.algorithms[member.rank]

        def start(worker: VirtualWorker) -> None:
            run = Attendance(worker, absences).run(own(worker)) if goes_on else own(worker).run(worker)
            if self.config.asynchronous:
                run = to_the_end(run, worker)
            self.cluster.start(worker, run, lambda x: note(worker, x))

        take_place = getattr(self.algorithm, "replace", None)
        mishaps = Mishaps(self.cluster, failures, plan, start, changed, take_place)

        def note(worker: VirtualWorker, x: Vector) -> None:
            if plan:
                mishaps.yielded(worker, x)
            yielded(worker, x)
            if self.hold_at is not None and worker.draw >= self.hold_at and worker.task is not None:
                self.cluster.engine.hold(worker.task)

        for server in self.cluster.servers:
            self.cluster.start(server, own(server).serve(server), partial(served, server))
        for worker in self.cluster.workers:
            start(worker)

    def save(self) -> Saved:
        """All that this run is while its workers are held: tensors and plain containers."""
        members = [member.save() for member in self.members]
        claimed = self.claims.taken if self.claims is not None else 0
        return {"members": members, "claimed": claimed, "time_s": self.cluster.engine.now}

    def load(self, saved: Saved) -> None:
        """Take up from there; before `run`."""
        for member, own in zip(self.members, saved["members"], strict=True):
            member.load(own)
        if self.claims is not None:
            self.claims.taken = saved["claimed"]
        self.cluster.engine.now = saved["time_s"]

    def release(self) -> None:
        """Let the workers that are held go on."""
        self.hold_at = None
        self.cluster.engine.release()

    @property
    def members(self) -> list[VirtualWorker]:
        return self.cluster.members

    def close(self) -> None:
        self.cluster.engine.close()
        self.source.close()


async def to_the_end(run: AsyncGenerator[Vector, None], worker: VirtualWorker) -> AsyncGenerator[Vector, None]:
    """The algorithm's run, and then the leaving of workers that have not left by themselves."""
    async for x in run:
        yield x
    await worker.leave()
