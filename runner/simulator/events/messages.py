"""Asynchronous messages on the virtual cluster, and how an asynchronous run ends.

A worker "leaves" when it will only send replies from then on. Once all workers have left and no message is in flight,
nothing more can arrive. The loops over messages then end, and with them the side tasks and the servers.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from distsgd.algorithms.worker import Payload
from distsgd.core.member import Member
from distsgd.runner.simulator.events.engine import Pending


@dataclass
class LocalBatchQueue:
    """The `BatchQueue` of the virtual cluster."""

    total: int
    taken: int = 0

    def take(self) -> int | None:
        if self.taken == self.total:
            return None
        self.taken += 1
        return self.taken - 1


@dataclass(slots=True)
class Letter:
    """One asynchronous message."""

    source: int
    target: int
    channel: str
    draw: int  # the sender's progress
    payload: Payload
    nbytes: int
    iterates: float  # the size of its vectors, in iterates
    lives: tuple[int, int]  # `Mail.life` of the sender and the receiver when it was sent
    number: int  # its position among the sender's messages on this channel to that life of the receiver
    losses: int = 0  # how often it was lost and sent again


class Mail:
    """The inbox of one worker or server. It delivers a sender's messages on each channel in the order of sending.

    Messages that a worker sent before it died still arrive. When it returns, all unread messages from or to its former
    life are dropped, so that nobody mistakes an old reply for the answer to a new question.
    """

    def __init__(self, worker: Member, farewells: Farewells) -> None:
        self.worker, self.farewells = worker, farewells
        self.life = 0  # each death and each return adds 1, so it is odd while the worker is dead
        self.sent: Counter[tuple[int, int, str]] = Counter()  # by receiver, its life, and channel
        self.taken: Counter[tuple[int, str]] = Counter()  # by sender and channel, in this life
        self.early: dict[tuple[int, str, int], Letter] = {}  # letters that overtook an earlier one
        self.come: dict[str, deque[tuple[int, Payload]]] = defaultdict(deque)  # channel -> unread (sender, message)
        self.receiving: dict[tuple[int, str], deque[Receive]] = defaultdict(deque)
        self.loops: dict[str, Messages] = {}

    def write(self, target: int, channel: str, payload: Payload, nbytes: int, iterates: float) -> Letter:
        """Number an outgoing message and count it as in flight."""
        lives = self.life, self.farewells.inboxes[target].life
        number = self.sent[target, lives[1], channel]
        self.sent[target, lives[1], channel] = number + 1
        self.farewells.under_way += 1
        return Letter(self.worker.rank, target, channel, self.worker.step, payload, nbytes, iterates, lives, number)

    def receive(self, source: int, channel: str) -> Receive:
        receive, waiting = Receive(self.worker, source, channel), self.receiving[source, channel]
        if not waiting:  # earlier calls are served first
            for index, (sender, payload) in enumerate(self.come[channel]):
                if sender == source:
                    del self.come[channel][index]
                    receive.complete(payload)
                    return receive
        waiting.append(receive)
        if source in self.farewells.dead:
            self.give_up_on(source)
        return receive

    def take(self, letter: Letter) -> None:
        """Accept a letter, and deliver all letters whose turn has come."""
        source, channel = letter.source, letter.channel
        if letter.lives[1] != self.life:
            self.farewells.arrived()
            return
        self.early[source, channel, letter.number] = letter
        while due := self.early.pop((source, channel, self.taken[source, channel]), None):
            self.taken[source, channel] += 1
            self._deliver(due)
            self.farewells.arrived()

    def _deliver(self, letter: Letter) -> None:
        sender = self.farewells.inboxes[letter.source]
        is_dead, sender_has_returned = self.life % 2, sender.life != letter.lives[0] and sender.life % 2 == 0
        if is_dead or sender_has_returned:
            return
        self.worker.hear(letter.draw)
        if waiting := self.receiving.get((letter.source, letter.channel)):
            waiting.popleft().complete(letter.payload)
        else:
            self.come[letter.channel].append((letter.source, letter.payload))
            if letter.channel in self.loops:
                self.loops[letter.channel].wake()

    def give_up_on(self, source: int) -> None:
        """Answer None to each `receive` whose message will never come, because its sender died or restarted."""
        sent, is_back = self.farewells.inboxes[source].sent, source not in self.farewells.dead
        for (sender, channel), waiting in list(self.receiving.items()):
            if sender == source:
                in_flight = 0 if is_back else sent[self.worker.rank, self.life, channel] - self.taken[source, channel]
                unsent = [waiting.pop() for _ in range(len(waiting) - in_flight)]
                for receive in reversed(unsent):
                    receive.complete(None)

    def clear(self) -> None:
        """Empty the inbox at a death or a return."""
        self.life += 1
        dropped = len(self.early)
        for table in (self.taken, self.early, self.come, self.receiving, self.loops):
            table.clear()
        for _ in range(dropped):
            self.farewells.arrived()


class Receive(Pending[Payload | None]):
    """The handle that `Worker.receive` returns."""

    __slots__ = ("channel", "source", "worker")

    def __init__(self, worker: Member, source: int, channel: str) -> None:
        super().__init__()
        self.worker, self.source, self.channel = worker, source, channel

    def __await__(self) -> Generator[Any, None, Payload | None]:
        if not self.done:
            begun_s = self.worker.clock.now()
            try:
                yield self
            finally:  # the wait also counts if the worker dies
                self.worker.breakdown.wait_s += self.worker.clock.now() - begun_s
        return self.value

    def describe(self) -> str:
        return f"a message of worker {self.source} on {self.channel!r}"


class Messages(Pending[None]):
    """The iterator that `Worker.messages` returns. It is woken for each message and never completes."""

    def __init__(self, mail: Mail, channel: str) -> None:
        super().__init__()
        self.mail, self.channel = mail, channel

    def __aiter__(self) -> Messages:
        return self

    async def __anext__(self) -> tuple[int, Payload]:
        unread = self.mail.come[self.channel]
        while not unread:
            if self.mail.farewells.is_over:
                raise StopAsyncIteration
            await self
        return unread.popleft()

    def __await__(self) -> Generator[Any]:
        yield self

    def describe(self) -> str:
        return f"messages on {self.channel!r}"


class Leave(Pending[None]):
    """The handle that `Worker.leave` returns."""

    def __init__(self, worker: Member, farewells: Farewells) -> None:
        super().__init__()
        self.worker, self.farewells = worker, farewells

    def __await__(self) -> Generator[Any]:
        if not self.farewells.is_over:
            begun_s = self.worker.clock.now()
            self.farewells.leaving[self.worker.rank] = self
            self.farewells.end_if_quiet()
            yield from super().__await__()
            self.worker.breakdown.wait_s += self.worker.clock.now() - begun_s

    def describe(self) -> str:
        return "the others to leave: " + (", ".join(map(str, self.farewells.missing()[:8])) or "messages are in flight")


class Farewells:
    """Detects the end of an asynchronous run: all workers have left or died, and no message is in flight."""

    def __init__(self) -> None:
        self.inboxes: list[Mail] = []  # by rank, servers included
        self.under_way = 0  # messages in flight
        self.leaving: dict[int, Leave] = {}
        self.dead: set[int] = set()  # only deaths that have been detected
        self.is_over = False

    def missing(self) -> list[int]:
        workers = self.inboxes[0].worker.everyone.ranks
        return [rank for rank in workers if rank not in self.leaving and rank not in self.dead]

    def arrived(self) -> None:
        self.under_way -= 1
        self.end_if_quiet()

    def end_if_quiet(self) -> None:
        if self.under_way or self.is_over or not self.leaving or self.missing():  # the cheapest test comes first
            return
        self.is_over = True
        for mail in self.inboxes:
            for loop in list(mail.loops.values()):
                loop.wake()
        for leave in self.leaving.values():
            leave.complete(None)

    def note_death(self, rank: int) -> None:
        self.dead.add(rank)
        for mail in self.inboxes:
            mail.give_up_on(rank)
        self.end_if_quiet()

    def note_return(self, rank: int) -> None:
        self.dead.discard(rank)
        self.leaving.pop(rank, None)
        self.inboxes[rank].clear()
        for mail in self.inboxes:
            mail.give_up_on(rank)
            for unread in mail.come.values():
                kept = [message for message in unread if message[0] != rank]
                unread.clear()
                unread.extend(kept)
