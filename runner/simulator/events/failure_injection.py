"""Carries out a failure plan on the virtual cluster.

Messages that a worker sent before it died still arrive. Messages that reach it while it is dead are lost. After
`detection_s`, the others' exchanges complete without it. A collective waits for `timeout_s` and then fails the run.

A returning worker adopts the step and the exchange number of a living one, and joins that worker's pending means.
Nobody waits for the exchanges that it skips, and it does not wait for those that it repeats.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from distsgd.algorithms.worker import Vector
from distsgd.core.handles import Ready
from distsgd.core.member import Buffers
from distsgd.core.missed import Missed
from distsgd.core.serialization import instances_in, without_messages
from distsgd.core.vectors import as_it_is
from distsgd.runner.cluster.failures import Failures, Happening
from distsgd.runner.errors import RunFailedError
from distsgd.runner.simulator.events.reductions import Collective, Reduction
from distsgd.runner.simulator.events.worker import Cluster, VirtualWorker


@dataclass
class Standing:
    """A worker's state at its last yield."""

    iterate: Vector
    buffers: list[Buffers]
    state: Any = None  # a copy, without pending messages
    draw: int = 0
    exchanges: int = 0


@dataclass
class FaultInjector:
    """Kills, pauses and restarts workers at the planned times."""

    cluster: Cluster
    failures: Failures
    plan: list[Happening]
    start: Callable[[VirtualWorker], None]  # starts a worker's algorithm
    changed: Callable[[], None]  # called after a death or a return
    take_place: Callable[[Any, Vector], None] | None = None  # the algorithm's `Stepwise.replace`, if it has one

    def __post_init__(self) -> None:
        self.engine, workers = self.cluster.engine, self.cluster.workers
        self.dead: dict[int, float] = {}  # rank -> time of death
        self.skipped: dict[int, list[range]] = {}  # rank -> numbers of the exchanges that it missed
        self.missed = Missed()
        self.absent: set[int] = set()  # the dead whose death has been detected
        self.reached: dict[int, int] = {}  # rank -> its highest exchange number before a death
        self.initial = [Standing(worker.x0, worker.buffers()) for worker in workers if self.plan]
        self.latest = dict(enumerate(self.initial))
        if self.plan:
            self.cluster.on_collective = self._watch
            for worker in workers:
                worker.never_comes = partial(self._never_comes, worker.rank)
                if self.failures.collective == "continue" and any(each.what == "dies" for each in self.plan):
                    vars(worker).update(absent=self.absent, missed=self.missed)
        actions = {"dies": self._die, "returns": self._return, "pauses": self._pause, "resumes": self._resume}
        for each in self.plan:
            self.engine.at(each.time_s, actions[each.what], workers[each.worker])

    def yielded(self, worker: VirtualWorker, x: Vector) -> None:
        """Remember a worker's state, because a returning worker may start from it."""
        state = copied(worker.state)
        self.missed.count(worker.step, self.dead)
        self.latest[worker.rank] = Standing(as_it_is(x), worker.buffers(), state, worker.step, worker.exchanges)

    def _collectives(self) -> list[Collective]:
        return [collective for pending in self.cluster.collectives.values() for collective in pending]

    def _pause(self, worker: VirtualWorker) -> None:
        if worker.task is not None:
            for task in (worker.task, *worker.side_tasks):
                task.pause()

    def _resume(self, worker: VirtualWorker) -> None:
        if worker.task is None:
            return
        since_s, waits_for = worker.task.paused_s, worker.task.waits_for
        for collective in self._collectives():
            if since_s is not None and collective.joined.get(worker.rank, waits_for) is not waits_for:
                collective.stood_still(worker.rank, since_s)  # a mean that runs in the background
        for task in (*worker.side_tasks, worker.task):  # side tasks first, because the main task may end at once
            task.resume()

    def _die(self, worker: VirtualWorker) -> None:
        if worker.task is None or worker.task not in self.engine.tasks:
            return  # it has finished
        for task in (worker.task, *worker.side_tasks):
            task.close()
        for mean in means_in(worker.state):
            mean.is_awaited = True  # the algorithm did not forget it
        worker.task = None
        worker.side_tasks.clear()
        worker.expected.clear()
        worker.letters.clear()
        self.cluster.source.forget(worker.processes)
        self.dead[worker.rank] = self.engine.now
        if all(worker.task is None for worker in self.cluster.workers):
            raise RunFailedError(f"worker {worker.rank} died at {self.engine.now:.6g} s, and no worker is left")
        self.reached[worker.rank] = max(worker.exchanges, self.reached.get(worker.rank, 0))
        for collective in self._collectives():
            if worker.rank in collective.group.ranks:
                collective.leave(worker.rank)
                self._start_timeout(collective, worker.rank)
        self.engine.at(self.engine.now + self.failures.detection_s, self._detected, (worker, self.engine.now))
        self.changed()

    def _detected(self, death: tuple[VirtualWorker, float]) -> None:
        worker, died_s = death
        if self.dead.get(worker.rank) == died_s:
            self.absent.add(worker.rank)
            self.cluster.farewells.note_death(worker.rank)
            self._release(worker.rank, lambda number: number > worker.exchanges)

    def _release(self, source: int, never_sent: Callable[[int], bool]) -> None:
        """Stop all waiting for the messages that `source` will never send."""
        for worker in self.cluster.workers:
            for sender, number in list(worker.expected):
                if sender == source and never_sent(number):
                    worker.expected.pop((sender, number)).take(sender, None, self.engine.now)

    def _never_comes(self, target: int, source: int, number: int) -> bool:
        if number <= self.reached.get(target, 0):
            return True  # it arrived before the target died, or was lost while the target was dead
        died_s = self.dead.get(source)
        detected = died_s is not None and self.engine.now >= died_s + self.failures.detection_s
        if detected and number > self.cluster.workers[source].exchanges:
            return True
        return any(number in each for each in self.skipped.get(source, ()))

    def _return(self, worker: VirtualWorker) -> None:
        if worker.rank not in self.dead:
            return
        hops = range(1, worker.size)
        living = (rank for hop in hops if (rank := (worker.rank + hop) % worker.size) not in self.dead)
        peer = self.latest[next(living)]
        if peer.draw >= worker.draws:
            return  # too late: the neighbour has finished
        own, first = self.latest[worker.rank], self.initial[worker.rank]
        source = {"neighbour": peer, "checkpoint": own, "initial": first}[self.failures.return_state]
        worker.begin_again = partial(self._returning_state, worker, peer.state, source.iterate)
        self.absent.discard(worker.rank)
        self.cluster.farewells.note_return(worker.rank)
        worker.set_buffers(source.buffers)
        worker.breakdown.wait_s += self.engine.now - self.dead.pop(worker.rank)
        missed = range(worker.exchanges + 1, peer.exchanges + 1)
        self.skipped.setdefault(worker.rank, []).append(missed)
        worker.step, worker.ended_step, worker.exchanges = peer.draw, peer.draw, peer.exchanges
        worker.mailbox = {key: (None, at) for key, (_, at) in worker.mailbox.items() if key[1] > peer.exchanges}
        if worker.optimizer is not None:
            worker.optimizer.begin_again(peer.draw)
        self.latest[worker.rank] = replace(peer, iterate=source.iterate, buffers=source.buffers)
        worker.dropped_a_mean = False
        self._release(worker.rank, missed.__contains__)
        self.start(worker)
        self.changed()

    def _returning_state(self, worker: VirtualWorker, living: Any, iterate: Vector, fresh: Any) -> Any:
        """Build a returning worker's state from that of a living worker, which is None before its first step."""
        try:
            if self.take_place is None:
                values = {} if living is None else vars(living)
                counters = {name: value for name, value in values.items() if type(value) is int}
                return replace(fresh, x=as_it_is(iterate), **counters)
            state = fresh if living is None else copied(living, also_in(worker, living))
            self.take_place(state, as_it_is(iterate))
        except TypeError as error:
            raise RunFailedError(
                f"worker {worker.rank} cannot return with a {type(fresh).__qualname__}: its state must be a "
                f"dataclass with the iterate in `x`, see Worker.restore ({error})"
            ) from error
        return state

    def _watch(self, collective: Collective) -> None:
        for rank in collective.group.ranks:
            if rank in self.dead:
                self._start_timeout(collective, rank)

    def _start_timeout(self, collective: Collective, rank: int) -> None:
        self.engine.at(self.engine.now + self.failures.timeout_s, self._time_out, (collective, rank, self.dead[rank]))

    def _time_out(self, wait: tuple[Collective, int, float]) -> None:
        collective, rank, died_s = wait
        if collective in self._collectives() and collective.joined and self.dead.get(rank) == died_s:
            raise RunFailedError(
                f"worker {rank} died at {died_s:.6g} s: a {collective.kind} over {len(collective.group.ranks)} workers "
                f"waited for it in vain, failures.timeout_s={self.failures.timeout_s:g}, until {self.engine.now:.6g} s "
                "of virtual time"
            )


def means_in(state: Any) -> list[Reduction]:
    return instances_in(state, Reduction)


def also_in(worker: VirtualWorker, state: Any) -> dict[int, Any]:
    """Let a worker join the means in another worker's state. Return its own handle for each, by `id`."""
    means = sorted(means_in(state), key=lambda mean: mean.begun_s)
    if any(worker.rank not in mean.group.ranks for mean in means):
        raise RunFailedError(
            f"worker {worker.rank} cannot return: the state that it copies holds a pending mean of another group; "
            "let the method await such means within the step"
        )
    return {id(mean): Ready(mean.value) if mean.done else Reduction(worker, mean.x, mean.group) for mean in means}


def copied(state: Any, means: Mapping[int, Any] | None = None) -> Any:
    """Copy a state without its pending messages. If `means` is given, it replaces the pending means."""
    return without_messages(state, Reduction, means)
