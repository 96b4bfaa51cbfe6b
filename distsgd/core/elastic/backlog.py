"""Sends a member tensors in the background: the state with which it joins, and the steps that it has not shared."""

import itertools
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from distsgd.core.elastic.connections import Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import Pieces, State, packed
from distsgd.core.elastic.shelf import Shelf
from distsgd.core.elastic.spool import Spool
from distsgd.core.elastic.transfer import STATE, BrokenTransferError, Transfer

BACKLOG = ("backlog",)  # the key of its messages
SMALL_BYTES = 1 << 20  # a smaller copy is not worth a file


class StateCopy(NamedTuple):
    """The pieces of a state that may change meanwhile. Any thread can read them, and several times."""

    pieces: Callable[[], Pieces]
    length: int  # in pieces
    nbytes: int

    @classmethod
    def of(cls, state: State) -> "StateCopy":
        """It takes no memory, unless it is small or the disk is full."""
        rest = packed(state)
        first = next(rest)
        if len(first) >= SMALL_BYTES:
            with suppress(OSError):
                shelved = Shelf().put(state)
                return cls(shelved.pieces, len(shelved.lengths()), shelved.nbytes)
        pieces = [first, *rest]
        return cls(pieces.__iter__, len(pieces), sum(map(len, pieces)))


class Backlog:
    """What is still to be sent to one member. Nothing is sent while the link `is_needed` for a step."""

    def __init__(
        self, membership: Membership, name: str, is_needed: Callable[[], bool], state: StateCopy | None
    ) -> None:
        self.membership = membership
        self.peer = membership.links.peer(name)
        self.nbytes = 0  # that wait, without the state
        self._is_needed = is_needed
        self._due: deque[StateCopy] = deque()
        self._count = 0  # of all pieces so far
        self._transfer = Transfer(membership, BACKLOG, self._is_off, in_background=True)
        states = [state] if state else []  # the thread takes it out, so that it is freed once it is sent
        membership.spawn(lambda: self._send(states), "backlog")

    def add(self, copy: StateCopy) -> list[int]:
        """Return the numbers of its first piece and of the one after its last, for `Delivery.take`."""
        with self.membership.changed:
            self._due.append(copy)
            self._count += copy.length
            self.nbytes += copy.nbytes
            self.membership.changed.notify_all()
        return [self._count - copy.length, self._count]

    def _is_off(self, peer: Peer) -> bool:
        return peer.is_lost or not self.membership.are_members(self.membership.name, peer.name)

    def _send(self, states: list[StateCopy]) -> None:
        names = [self.peer.name]
        if states:
            transfer = Transfer(self.membership, STATE, self._is_off, in_background=True)
            transfer.send(self._in_pauses(states.pop().pieces()), names)
        self._transfer.send(self._in_pauses(self._pieces()), names)
        self._due.clear()

    def _pieces(self) -> Pieces:
        while self._wait_until(lambda: bool(self._due)):
            for piece in self._due.popleft().pieces():
                yield piece
                with self.membership.changed:
                    self.nbytes -= len(piece)

    def _in_pauses(self, pieces: Pieces) -> Pieces:
        for piece in pieces:
            self._wait_until(lambda: not self._is_needed())
            yield piece

    def _wait_until(self, holds: Callable[[], bool]) -> bool:
        """Return False if the member has left instead."""
        return self._transfer.wait(lambda: False if self._is_off(self.peer) else holds() or None, "")


class Delivery:
    """The other end of a `Backlog`."""

    def __init__(self, membership: Membership, name: str) -> None:
        transfer = Transfer(membership, BACKLOG, lambda _: not membership.are_members(membership.name, name))
        self._pieces = transfer.receive(name, is_quiet=True)
        self._count = 0  # of those that have arrived

    def take(self, start: int, end: int) -> Spool | None:
        """Wait for these pieces, and pass over earlier ones. Return None if the sender is gone."""
        with suppress(BrokenTransferError):
            arrived = Spool(self._until(start, end))
            return arrived if self._count == end else None
        return None

    def _until(self, start: int, end: int) -> Pieces:
        for piece in itertools.islice(self._pieces, end - self._count):
            self._count += 1
            if self._count > start:
                yield piece
