"""Keeps the messages of the last rounds on the disk, so that a returning worker can replay what it has missed.

Between two rounds, all workers of a method that `replays` have the same *vectors*, such as the model and the outer
momentum. A round's compressed messages turn them into the next ones. A *mark* finds such vectors in the log.
"""

import copy
import hashlib
import math
import tempfile
from collections import deque
from collections.abc import Collection
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.compression.pieces import Kept
from distsgd.algorithms.worker import Group
from distsgd.core.elastic.packing import State, digest
from distsgd.core.elastic.roster import Roster
from distsgd.core.elastic.shelf import Shelf, Shelved
from distsgd.core.network.streams import reason
from distsgd.core.real.worker import RealWorker
from distsgd.core.serialization import encode
from distsgd.core.staging import to_host
from distsgd.core.survival import replays

Vectors = dict[str, Tensor]  # by their names in the method's state
SAMPLES = 1 << 16  # of each vector, in a mark
SHELVES = 4  # for the whole log. The disk gets its space back a shelf at a time


def vectors_of(state: Any) -> Vectors:
    return {name: each for name, each in vars(state).items() if isinstance(each, Tensor)}


def without_vectors(state: Any) -> Any:
    """Return the rest of a state: its counters, and the pace."""
    rest = copy.copy(state)
    vars(rest).update(dict.fromkeys(vectors_of(state)))
    rest.inner = copy.copy(state.inner)
    rest.inner.x = None
    return rest


def mark_of(vectors: Vectors) -> int:
    """A sample is cheap enough for each round. `digest_of` later shows whether the rest was equal too."""
    found = hashlib.sha256()
    for sample in to_host([x[:: len(x) // SAMPLES | 1] for _, x in sorted(vectors.items())]):
        found.update(sample.view(torch.uint8).numpy().data)
    return int.from_bytes(found.digest()[:8])


def digest_of(vectors: Vectors) -> int:
    return digest({name: x.detach() for name, x in sorted(vectors.items())})


class Marked(NamedTuple):
    mark: int  # of these vectors, or of those to which this round applies
    content: Shelved


class RoundLog:
    """It holds no more bytes than the vectors have, because it would then be cheaper to send those."""

    def __init__(self, worker: RealWorker, roster: Roster) -> None:
        self.worker, self.roster = worker, roster
        self.is_followed = False
        self.last_shared: Marked | None = None  # the vectors from before most others were gone
        self._keeps = roster.local.is_sharded or roster.local.rank == 0  # otherwise the first process has the same
        self._rounds: deque[Marked] = deque()
        self._news: list[Shelved | None] = []
        self._shelf: Shelf | None = None
        self._kept: Kept | None = None  # of the mean that is under way
        self._present: tuple[int, ...] = ()
        self._members = len(roster.view.members)  # of the last round
        self._nbytes, self._lone_bytes = 0, 0.0  # of the rounds in the log, and of those that it has taken alone

    @property
    def is_possible(self) -> bool:
        worker = self.worker
        can_replay = replays(worker.algorithm) and worker.compression is not None and worker.compression.replays
        return self._keeps and can_replay and worker.state is not None and not worker.is_over

    @property
    def vector_bytes(self) -> int:
        return sum(x.nbytes for x in vectors_of(self.worker.state).values())

    def begin(self, present: Group) -> Kept | None:
        """Begin an attempt at a mean. Return the list that gets its messages, or None if nobody will need them."""
        self._present = present.ranks
        if self.is_possible and 2 * len(present.ranks) <= self._members:  # the others may go on as another group
            self.last_shared = self.shelved()
        is_wanted = self.is_possible and self.roster.is_member and self._are_worth_keeping()
        if len(present.ranks) == 1 and not self.roster.local.is_sharded:  # this decides whether it compresses
            is_wanted = self.roster.local.of_first(is_wanted)
        self._kept = [] if is_wanted else None
        return self._kept

    def end(self, dtype: torch.dtype) -> None:
        """Note that the last attempt counts. The method has not taken its outer step yet."""
        kept, self._kept, members = self._kept, None, len(self._present)
        if members > self._members:
            self.last_shared = None
        self._members, self._lone_bytes = members, self._lone_bytes if members == 1 else 0.0
        shelved = self._put(self._round(kept, dtype), is_round=True) if kept and self.is_possible else None
        self._news += [shelved] * self.is_followed
        if shelved is None:
            self._rounds, self._nbytes, self._lone_bytes = deque(), 0, math.inf if members == 1 else 0.0
            return
        self._rounds.append(Marked(mark_of(vectors_of(self.worker.state)), shelved))
        self._nbytes += shelved.nbytes
        self._lone_bytes += shelved.nbytes * (members == 1)
        while self._nbytes > self.vector_bytes:
            self._nbytes -= self._rounds.popleft().content.nbytes

    def news(self) -> list[Shelved | None]:
        """Return the rounds since the last call, while it `is_followed`. None is one that cannot be replayed."""
        news, self._news = self._news, []
        return news

    def since(self, marks: Collection[int]) -> tuple[int, list[Shelved]] | None:
        """Return the latest of these marks that the log reaches back to, and the rounds from there."""
        rounds, now = [*self._rounds], mark_of(vectors_of(self.worker.state))
        for start, mark in reversed([*enumerate([*(each.mark for each in rounds), now])]):
            if mark in marks:
                return mark, [each.content for each in rounds[start:]]
        return None

    def shelved(self) -> Marked | None:
        """Copy the current vectors to the disk."""
        content = self._put({"vectors": (vectors := vectors_of(self.worker.state))}, is_round=False)
        return None if content is None else Marked(mark_of(vectors), content)

    def _are_worth_keeping(self) -> bool:
        """A lone worker learns faster without compression, so it compresses only while that may spare a download."""
        if len(self._present) == 1:
            return self.is_followed or self._lone_bytes < self.vector_bytes / 2
        are_small = self.worker.compression is not None and self.worker.compression.sends_to_all
        return are_small or len(self._present) < len(self.roster.settings.expected)

    def _round(self, kept: Kept, dtype: torch.dtype) -> State:
        tensors = [x for _, parts in kept for x in parts]
        copies = iter(tensors if tensors[0].is_cpu else to_host(tensors))
        return {
            "state": encode(without_vectors(self.worker.state)),
            "step": self.worker.step,
            "members": [*self._present],
            "dtype": str(dtype).removeprefix("torch."),
            "messages": [(columns.start, columns.stop, [next(copies) for _ in parts]) for columns, parts in kept],
        }

    def _put(self, state: State, is_round: bool) -> Shelved | None:
        try:
            if not is_round:
                return Shelf().put(state)
            if self._shelf is None or self._shelf.nbytes > self.vector_bytes / SHELVES:
                self._shelf = Shelf()
            return self._shelf.put(state)
        except OSError as error:
            self._keeps, self._shelf = False, None
            self.roster.settings.say(
                f"cannot keep its rounds in {tempfile.tempdir or '/tmp'} ({reason(error)}), so all will wait when it "
                "hands its state to a returning worker. To avoid that, set TMPDIR to a disk with more room"
            )
            return None
