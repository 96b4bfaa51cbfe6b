"""What a worker is busy with. Its heartbeats carry this, so that the others know whether it is worth waiting for."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Activity:
    waits: bool = False  # for another worker
    uploads: bool = False  # a model or a checkpoint, which may take any time
    begun: int = 0  # the last step for which it has sent something
    meeting: list[int] = field(default_factory=list)  # its last `save()` or `averaged()`. Later ones compare as larger
    origin: int | None = None  # of its state, once it has one. All states that descend from one start share it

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
