"""The methods and settings that enter a race."""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Self

from distsgd.core.choosing import SPARSE, SPARSE_PERIOD
from distsgd.errors import as_typed
from distsgd.runner.planning.plan import ACCUMULATION

ALONE = "one machine"
PERIOD, OVERLAP, MOMENTUM = "algorithm.period", "algorithm.overlap", "algorithm.outer_momentum"
RANK, ONE_IN, BY_SPEED = "compression.rank", "compression.one_in", "algorithm.base.by_speed"
SHARES = {"none": 1, "int8": 1 / 4, "int4": 1 / 8}  # of the uncompressed bytes
SHORTEST = 4  # the shortest interval that is raced
HIGHEST_RANK = 8  # a higher one would hardly compress a stand-in


@dataclass(frozen=True)
class Candidate:
    method: str
    optimizer: str
    lr: float
    settings: tuple[tuple[str, Any], ...] = ()

    def get(self, key: str) -> Any:
        return dict(self.settings).get(key)

    def but(self, changes: dict[str, Any]) -> Self:
        settings = dict(self.settings) | changes
        return replace(self, settings=tuple(sorted(each for each in settings.items() if each[1] != "none")))

    def times_lr(self, factor: float) -> Self:
        return replace(self, lr=self.lr * factor)

    def every(self, period: int) -> Self:
        """Change the interval. An overlap keeps its share of it."""
        overlap = {OVERLAP: max(1, self.get(OVERLAP) * period // self.get(PERIOD))} if self.get(OVERLAP) else {}
        return self.but({PERIOD: period, **overlap})

    @property
    def words(self) -> list[str]:
        """The method's settings for run-experiment."""
        settings = (f"{key}={as_typed(value)}" for key, value in self.settings if key != PERIOD or self.parts == 1)
        return [f"algorithm={self.algorithm}", *settings]

    @property
    def algorithm(self) -> str:
        return "allreduce" if self.method in (ALONE, ACCUMULATION) else self.method

    @property
    def parts(self) -> int:
        """The gradients in one step of the optimizer. A race counts each of them as a step."""
        return int(self.get(PERIOD)) if self.method == ACCUMULATION else 1

    @property
    def kind(self) -> str:
        """Only the best of a kind goes on. For AllReduce, each compression is a kind."""
        return self.title if self.method == "allreduce" else self.method

    @property
    def title(self) -> str:
        if self.method == ACCUMULATION:
            return f"allreduce (accumulating {self.parts} steps)"
        parts = [f"every {self.get(PERIOD)} steps" if self.get(PERIOD) else None, self.get("compression")]
        return f"{self.method} ({', '.join(filter(None, parts))})" if any(parts) else self.method


def power_of_two(value: float) -> int:
    """Round to the nearest power of two, so that races on different networks share their runs."""
    return 1 << max(0, round(math.log2(max(value, 1))))


def field(alone: Candidate, sync_steps: float, longest: int, uneven: bool, most_parts: int = 1) -> list[Candidate]:
    """Return the starters, the most promising first. All begin with the optimizer that is best on one machine.

    Args:
        sync_steps: how many gradients take as long as one uncompressed all-reduce.
        longest: the longest interval that a race of this length can judge.
        uneven: some machines are slower than others.
        most_parts: the most gradients that can be accumulated.
    """
    compression = next((name for name, share in SHARES.items() if share * sync_steps < 0.2), "int4")
    cost = SHARES[compression] * sync_steps

    def enter(method: str, settings: dict[str, Any] | None = None) -> Candidate:
        return replace(alone, method=method).but(settings or {})

    def interval(steps: float) -> int:
        return min(longest, max(SHORTEST, power_of_two(steps)))

    def periodic(factor: float) -> Iterator[Candidate]:
        period, plain = interval(factor * max(cost, 1)), {PERIOD: interval(factor * max(sync_steps, 1))}
        shared, paced = {PERIOD: period, "compression": compression}, {BY_SPEED: True} if uneven else {}
        overlap = max(1, min(period // 2 - 1, math.ceil(cost / 2)))  # each of two fragments has half of the bytes
        yield enter("diloco", shared | paced | {MOMENTUM: 0.5})
        yield enter("streaming_diloco", shared | {MOMENTUM: 0.7, OVERLAP: overlap})
        sparse = interval(max(SPARSE_PERIOD * factor / 4, factor * sync_steps / 128))  # four workers send 1/128
        pays = sparse >= SPARSE_PERIOD and sync_steps / 32 < sparse / 10  # to send four times as many values
        yield enter("sparseloco", {PERIOD: sparse, "compression": SPARSE, ONE_IN: 16 if pays else "none"} | paced)
        yield enter("local_sgd", shared | paced)
        yield enter("eager_diloco", shared | {PERIOD: interval(period / 4)})
        yield enter("noloco", plain | paced)
        yield enter("async_local_sgd", plain)

    in_every_step = [
        enter("allreduce"),
        enter("allreduce", {"compression": compression}),
        enter("allreduce", {"compression": "power_sgd", RANK: 4}),
        *map(enter, ("error_reset", "adpsgd", "dpsgd", "sgp", "sparta")),
    ]
    parts = (min(longest, most_parts, max(2, power_of_two(factor * sync_steps))) for factor in (1, 1 / 4))
    accumulating = [enter(ACCUMULATION, {PERIOD: each}).times_lr(2) for each in parts if each > 1]  # a larger batch
    first = [*in_every_step, *periodic(4)] if sync_steps < 1 else [*periodic(4), *in_every_step]
    return [*dict.fromkeys([*first, *accumulating, *periodic(16)])]


def variations(candidate: Candidate, longest: int) -> Iterator[Candidate]:
    """Yield the candidate with one setting changed at a time."""
    yield candidate.times_lr(2)
    if momentum := candidate.get(MOMENTUM):
        yield candidate.but({MOMENTUM: round((1 + momentum) / 2, 2)})
    if period := candidate.get(PERIOD):
        shortest = 2 if candidate.method == ACCUMULATION else SHORTEST
        yield from (candidate.every(each) for each in (2 * period, period // 2) if shortest <= each <= longest)
    if candidate.get("compression") == "int4":
        yield candidate.but({"compression": "int8"})
    if candidate.get("compression") == SPARSE:
        yield candidate.but({ONE_IN: "none" if candidate.get(ONE_IN) else 16})
    if rank := candidate.get(RANK):
        yield from (candidate.but({RANK: each}) for each in (2 * rank, rank // 2) if 1 <= each <= HIGHEST_RANK)
    yield candidate.times_lr(0.5)
