"""Where a worker is in its life, and what it is busy with. Its heartbeats carry this."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any


class Stage(IntEnum):
    """One life passes through these in order, and may skip some. The package's docstring draws them."""

    WAITING = 0  # for others to begin with, or to be admitted
    FOLLOWING = 1  # it replays the rounds of the members, who train on
    RECEIVING = 2  # it is in the view, and the members wait until it has their state
    MEMBER = 3
    ENDING = 4  # it has taken its last step, so it expects the others to leave
    EXCLUDED = 5  # it ends its step alone, and then begins a new life
    LEFT = 6


@dataclass
class Activity:
    waits: bool = False  # for another worker
    uploads: bool = False  # a model or a checkpoint, which may take any time
    begun: int = 0  # the last step for which it has sent something
    last_sum: list[int] = field(default_factory=list, kw_only=True)  # that it has begun: its step, and its number
    replayed: int = field(default=0, kw_only=True)  # batches that its script has passed through. The others wait
    meeting: list[int] = field(default_factory=list)  # its last `save()` or `averaged()`. Later ones compare as larger
    origin: int | None = None  # of its state, once it has one. All states that descend from one start share it
    stage: int = Stage.WAITING
    marks: list[int] | None = None  # of the vectors from which it could replay rounds. None: it wants the full state
    follows: str | None = None  # the member whose rounds it gets

    @classmethod
    def of(cls, status: Mapping[str, Any]) -> "Activity":
        return cls(**status.get("activity", {}))

    @contextmanager
    def uploading(self) -> Iterator[None]:
        self.uploads = True
        try:
            yield
        finally:
            self.uploads = False
