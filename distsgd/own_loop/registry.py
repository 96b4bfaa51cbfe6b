"""A weak set that one thread may read while another adds to it, as when each thread makes its own optimizer."""

import threading
from collections.abc import Iterator
from typing import TypeVar
from weakref import WeakSet

T = TypeVar("T")


class Registry(WeakSet[T]):
    def __init__(self) -> None:
        self._lock = threading.RLock()
        super().__init__()

    def add(self, item: T) -> None:
        with self._lock:
            super().add(item)

    def discard(self, item: T) -> None:
        with self._lock:
            super().discard(item)

    def __iter__(self) -> Iterator[T]:
        with self._lock:
            return iter([*super().__iter__()])
