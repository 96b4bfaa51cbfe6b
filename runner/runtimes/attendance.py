"""Lets training continue while some workers are away (`failures.collective=continue`), on both runtimes.

Before each mean, the workers vote on who is present and then average over those. An absent worker skips its
mini-batches, and its state is ignored. It still votes, which stands in for a service that monitors the workers.

A worker leaves between two gradients and rejoins after a step with a mean over all workers. It then receives all
vectors of another worker in one message. It resets its local optimizer, unless the method `shares_optimizer`.

A mean in the background cannot wait for a vote. So absent workers send zeros, and the result is scaled up afterwards.
"""

import itertools
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, cast

import torch
from torch import Tensor

from distsgd.algorithms.pace import SPEEDS
from distsgd.algorithms.worker import Algorithm, Group, Handle, LateStep, Plus, Vector, Worker
from distsgd.core.handles import Composed, then
from distsgd.core.member import MEMBERS, Member, changes_of
from distsgd.core.memory import VectorMemory
from distsgd.core.serialization import instances_in
from distsgd.core.stand_in import StandIn
from distsgd.core.survival import shares_optimizer
from distsgd.core.vectors import as_it_is
from distsgd.runner.errors import RunFailedError

MOST_ROUNDS = 16  # in which a compressed mean sends to every other member


class Attendance:
    """Wraps a worker so that means skip absent workers. `absences[rank]` lists (from, until) in training seconds."""

    def __init__(self, worker: Member, absences: Sequence[Sequence[tuple[float, float]]]) -> None:
        self._member, self._worker, self._absences = worker, cast("Worker", worker), absences
        self._returning: tuple[int, list[int]] | None = None  # who sends its state, and to which ranks
        self._back_since: dict[int, int] = {}  # the step at which each worker last got a state
        worker.may_lose_workers = True
        worker.memory = VectorMemory()  # as in the simulator: whole messages, and all vectors of a state

    def __getattr__(self, name: str) -> Any:
        return getattr(self._member, name)

    async def run(self, algorithm: Algorithm) -> AsyncGenerator[Vector]:
        """Run the algorithm, and bring returning workers up to date between its steps."""
        async for x in algorithm.run(cast("Worker", self)):
            yield x
            if self._returning is not None:
                (source, back), self._returning = self._returning, None
                if back and self._member.step < self._member.draws:
                    await self._hand_over(source, back, shares_optimizer(algorithm))

    def gradient(
        self, x: Vector, mean_over: Group | None = None, *, again: bool = False, plus: Plus | None = None
    ) -> Composed[Vector]:
        return Composed(self._gradient(x, mean_over, again, plus))

    def all_reduce(self, x: Vector, group: Group, since: Vector | float | None = None, of: str = "") -> Handle[Vector]:
        if (since is None and of != SPEEDS) or not self._member.overlaps_means:
            return Composed(self._mean(as_it_is(x), group, since, of))
        vote, finish = self._vote(group), self._start_with_zeros(x, group, since, of)

        async def mean() -> Vector:
            return await finish(await vote)

        return Composed(mean)

    average = all_reduce

    def postpone(self, g: Vector) -> Handle[LateStep] | None:
        if self._member.is_away:  # so it sends only zeros
            self._member.error_feedback.clear()
        return self._member.postponed(g[:], self.all_reduce)

    async def _gradient(self, x: Vector, group: Group | None, again: bool, plus: Plus | None) -> Vector:
        present = None if group is None else await self._vote(group, ahead=0 if again else 1)
        with self._counting_exchanges():
            if self._is_away() if present is None else self._member.rank not in present.ranks:  # its vote is binding
                if not again:
                    self._member.next_batch()
                return torch.zeros_like(x)
            return await self._worker.gradient(x, mean_over=present, again=again, plus=plus)

    async def _mean(self, x: Vector, group: Group, since: Vector | float | None, of: str) -> Vector:
        present = await self._vote(group)
        with self._counting_exchanges():
            if group != self._member.everyone and present != group:  # only all workers together can form a new group
                finish = self._start_with_zeros(x, group, since, of)
                mean = await finish(present if present.ranks else group)
                return torch.clone(x) if self._member.is_away else mean
            if self._member.is_away or len(present.ranks) == 1:
                if since is not None and len(group.ranks) > 1:
                    self._member.note_alone(changes_of(of))
                return torch.clone(x)
            return await self._worker.all_reduce(x, present, since, of)

    def _start_with_zeros(
        self, x: Vector, group: Group, since: Vector | float | None, of: str
    ) -> Callable[[Group], Awaitable[Vector]]:
        """Start a mean to which absent workers add nothing. Return a function that completes it for those present."""
        since = None if self._member.compression is None else since
        own = x if since is None else x - since
        own = torch.zeros_like(x) if self._member.is_away else own
        started = self._worker.all_reduce(own, group, None if since is None else 0.0, of)

        async def finish(present: Group) -> Vector:
            mean = await started
            mean = mean if present == group else mean * len(group.ranks) / len(present.ranks)
            return mean if since is None else since + mean

        return finish

    @contextmanager
    def _counting_exchanges(self) -> Iterator[None]:
        """Keep the numbers of exchanges equal on all workers, although only some take part in a compressed mean."""
        member, before = self._member, self._member.exchanges
        yield
        if member.compression is not None:
            member.exchanges = before + MOST_ROUNDS * member.size

    def _is_away(self) -> bool:
        """Return whether this worker is absent, or is back but has not received the current state yet."""
        self._member.is_away |= self._is_gone(self._member.rank)
        return self._member.is_away

    def _is_gone(self, rank: int) -> bool:
        now = self._member.clock.now()
        return any(since_s <= now < until_s for since_s, until_s in self._absences[rank])

    def _vote(self, group: Group, ahead: int = 0) -> Awaitable[Group]:
        """Start a vote on which members of a group are present. All must call this, `ahead` steps before the mean."""
        votes = torch.zeros(2, len(group.ranks))
        if not self._is_away():  # an absent worker runs ahead, so it votes too early to know who is back
            votes[0, group.ranks.index(self._member.rank)] = 1
            votes[1] = torch.tensor([not self._is_gone(rank) for rank in group.ranks])
        counted = partial(self._count, group, self._member.step + ahead)
        return then(self._worker.all_reduce(votes.flatten(), group), counted)

    def _count(self, group: Group, step: int, votes: Tensor) -> Group:
        present, expected = votes.view(2, -1) > 0
        ranks, back = (list(itertools.compress(group.ranks, which)) for which in (present, expected & ~present))
        if group == self._member.everyone:
            if not ranks:
                raise RunFailedError(
                    f"all {self._member.size} workers have been away since they last met, "
                    f"{self._member.clock.now():.6g} s after the start, so none is up to date; see failures.plan"
                )
            self._returning = ranks[0], [rank for rank in back if self._back_since.get(rank, -1) < step]
            self._member.missed.count(step, [rank for rank in group.ranks if rank not in ranks])
            self._member.form_group(Group(tuple(ranks)))
        return Group(tuple(ranks))

    async def _hand_over(self, source: int, back: list[int], with_optimizer: bool) -> None:
        """Send the vectors of the algorithm's state and the network's statistics to the returning workers."""
        rank, buffers = self._member.rank, self._member.buffers()
        self._back_since |= dict.fromkeys(back, self._member.step)
        for memory in self._member.error_feedback.values():
            memory.pop(MEMBERS, None)
        if rank != source and rank not in back:
            await self._worker.exchange({}, [], like=())  # keeps the exchange numbers equal on all workers
            return
        vectors = [*vectors_in(self._member.state), *(buffer for each in buffers for buffer in floating(each))]
        if with_optimizer and self._member.optimizer is not None:
            vectors += self._member.optimizer.memory()
        own = (torch.cat([torch.flatten(vector) for vector in vectors]),)
        if rank == source:
            await self._worker.exchange(dict.fromkeys(back, own), [], like=own)
            return
        [(received,)] = (await self._worker.exchange({}, [source], like=own)).values()
        if isinstance(received, Tensor):
            for vector, part in zip(vectors, received.split([vector.numel() for vector in vectors]), strict=True):
                vector.copy_(part.view_as(vector))
            self._member.set_buffers(buffers)
        if not with_optimizer:
            self._member.forget()
        self._member.error_feedback.clear()
        self._member.come_back()


def vectors_in(state: Any) -> Iterator[Tensor]:
    """Yield each vector of a state once, in the same order on all workers."""
    yield from {id(x): x for x in reversed(instances_in(state, Tensor | StandIn))}.values()


def floating(buffers: dict[str, Tensor]) -> Iterator[Tensor]:
    return (buffer for buffer in buffers.values() if buffer.is_floating_point())
