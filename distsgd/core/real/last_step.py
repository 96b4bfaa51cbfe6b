"""Lets a process group stop at one step, although each process hears of the wish at another time, or not at all.

Each process publishes its next step, and does not go past it until it has read the steps of all others. All then stop
at the highest one. A thread does the publishing, so a process that is blocked on a message causes no deadlock.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

POLL_S = 0.2
NOWHERE = 1 << 62  # a step that no run reaches


class Wish(Protocol):
    """A reason to stop, such as a signal. Its `number` is passed on to the other processes."""

    number: int | None

    def wait(self, timeout_s: float | None = None) -> bool: ...


class LastStep:
    """One process's side of that agreement. `draw` returns how many steps it has begun."""

    def __init__(self, store: Any, rank: int, size: int, draw: Callable[[], int], wish: Wish) -> None:
        # The main thread may block its own connection while it waits for a process that needs our step.
        self.store = store.clone()
        self.rank = rank
        self.size = size
        self.draw = draw
        self.wish = wish
        self.lock = threading.Lock()
        self.promise: int | None = None
        self.agreed: int | None = None
        self.number = 0  # the signal's number
        self._known = threading.Event()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._agree, name="halt", daemon=True)
        self._thread.start()

    def is_at(self, draw: int) -> bool:
        """Return whether all processes stop after this many steps."""
        with self.lock:
            promise = self.promise
        if promise is None or draw < promise:
            return False
        self._known.wait()
        return self.agreed is not None and draw >= self.agreed  # an update may take several steps

    def close(self) -> None:
        """Announce that this process has finished training, so that the others finish too."""
        self._over.set()
        if threading.current_thread() is not self._thread:  # the garbage collector may call this in any thread
            with suppress(RuntimeError):
                self._promise(lambda: NOWHERE)
            self._thread.join()

    def _promise(self, step: Callable[[], int]) -> None:
        with self.lock:  # so that no step ends in between
            if self.promise is None:
                self.promise = step()
                self.store.set(f"halt promise {self.rank}", str(self.promise))

    def _agree(self) -> None:
        try:
            while not self.wish.wait(POLL_S) and not self.store.check(["halt asked"]):
                if self._over.is_set():
                    return
            if self.wish.number is not None:
                self.store.set("halt asked", str(int(self.wish.number)))
            self._promise(lambda: self.draw() + 1)
            names = [f"halt promise {rank}" for rank in range(self.size)]
            left_s = self.store.timeout.total_seconds()
            while not self.store.check(names):
                left_s -= POLL_S / 10
                if left_s < 0 or self._over.wait(POLL_S / 10):
                    return
            self.agreed = max(int(self.store.get(name)) for name in names)
            self.number = int(self.store.get("halt asked"))
        except RuntimeError:  # the process that holds the store has ended
            pass
        finally:
            self._known.set()
