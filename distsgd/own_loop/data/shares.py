"""Shares out the batches among the workers that are present, so that a failure leaves none out.

All epochs form one row of numbered batches. Of n workers, the one in position p takes every batch whose number leaves
the rest p. Each tells the others how far its batches have reached the model, and the least of that is the *floor*.
When the members change, all go back to the floor. So they repeat a few batches, but never wait for each other.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

Progress = list[Any]  # the members, and the number before which this worker's batches have reached the model


class Shares:
    """One worker's share. A loader may `draw` any number of batches before the training uses them."""

    def __init__(self, rank: int, workers: int) -> None:
        self.rank, self.members = rank, [*range(workers)]
        self.floor = 0
        self.per_step = 0  # the batches that each step uses, unless a loader counts them as `taken`
        self.taken = 0
        self.used = 0  # the batches of all steps since this process has started
        self.is_used = False
        self._drawn: deque[int | None] = deque()  # None: from before the members changed
        self._next = self._trained = self._merged = 0

    @property
    def progress(self) -> Progress:
        return [self.members, self._merged]

    @property
    def reached(self) -> int:
        """About how many batches the workers have gone through together."""
        return self._trained - self._trained % len(self.members)

    def make_own(self) -> None:
        """Give this worker all batches, because each has its own data."""
        self.rank = 0
        self.members = [0]

    def draw(self) -> int:
        position = self.members.index(self.rank) if self.rank in self.members else self.rank
        number = self._next + (position - self._next) % len(self.members)
        self._next = number + 1
        self._drawn.append(number)
        return number

    def put_back(self) -> None:
        """Forget what was drawn and not used. A loader that begins again has dropped that."""
        self._drawn.clear()
        self._next, self.taken = self._trained, 0

    def end_step(self) -> None:
        used, self.taken = self.per_step or self.taken, 0
        self.used += used
        for _ in range(min(used, len(self._drawn))):
            if (number := self._drawn.popleft()) is not None:
                self._trained = number + len(self.members)

    def end_round(self) -> None:
        """Note that this worker's steps have reached the model of all."""
        self._merged = self._trained

    def hear(self, others: Sequence[Progress | None]) -> None:
        """Raise the floor by the `progress` of all other members. It only counts if they know of the same members."""
        known = [each[1] for each in (self.progress, *others) if each and each[0] == self.members]
        if len(known) == len(self.members) == len(others) + 1:
            self.floor = max(self.floor, min(known))

    def go_back(self, members: Sequence[int], floor: int) -> None:
        self.members, self.floor = [*members], floor
        self._next = self._trained = self._merged = floor
        self._drawn = deque([None] * len(self._drawn))

    def take_over(self, floor: int) -> None:
        """Continue from the state of another worker. At the start, what was drawn ahead still counts."""
        if floor or self._trained:
            self.go_back(self.members, floor)

    def state(self, in_step: bool) -> dict[str, Any]:
        """Workers that are `in_step` cannot fail, so each knows how far all are."""
        floor = self.reached if in_step else self.floor
        return {"rank": self.rank, "members": self.members, "floor": floor, "trained": self._trained}

    def restore(self, state: Mapping[str, Any]) -> None:
        self.go_back(self.members, state["floor"])
        if (state["rank"], state["members"]) == (self.rank, self.members):
            self._next = self._trained = state["trained"]
        self.is_used = True
