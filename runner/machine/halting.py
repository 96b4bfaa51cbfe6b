"""After a signal, stops all processes of a run at the same step.

Each process publishes its current step, and does not go past it until it has read the steps of all others. All then
stop at the highest one. A thread does the publishing, so a process that is blocked on a message causes no deadlock.
"""

import os
import select
import signal
import threading
from collections.abc import Callable
from typing import Any

from distsgd.core.real.store import default_store as default_store
from distsgd.core.suspension import BEAT_S, SUSPENSIONS

POLL_S = 0.2
NOWHERE = 1 << 62  # a step that no run reaches


class Signals:
    """Receives signals in a thread, even while the main thread is blocked inside torch. Also detects suspensions."""

    def __init__(self) -> None:
        self.number: int | None = None
        self._heard = threading.Event()

    def watch(self, *numbers: int) -> None:
        """Start watching for these signals. Call this from the main thread."""
        reading, writing = os.pipe()
        os.set_blocking(writing, False)
        for number in (*numbers, signal.SIGCONT):
            signal.signal(number, lambda *_: None)
            signal.siginterrupt(number, False)
        signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
        poll = select.poll()
        poll.register(reading, select.POLLIN)

        def listen() -> None:
            while True:
                # After a suspension, the poll may time out before another thread has handled SIGCONT.
                ready = poll.poll(1000 * BEAT_S) or (SUSPENSIONS.is_late and poll.poll(2000 * BEAT_S))
                heard = os.read(reading, 64) if ready else b""
                for number in heard:
                    if number in numbers and self.number is None:
                        self.number = number
                        self._heard.set()
                SUSPENSIONS.beat(signal.SIGCONT in heard)

        SUSPENSIONS.beat(continued=False)  # so that a suspension before the thread's first heartbeat is noticed
        threading.Thread(target=listen, name="signals", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)  # a launcher may have held them back until now

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait for a signal, and return whether one has arrived."""
        return self._heard.wait(timeout_s)


SIGNALS = Signals()


class Halt:
    """Agrees on the last step through a shared `store`. `draw` returns how many steps this process has begun."""

    def __init__(self, store: Any, rank: int, size: int, draw: Callable[[], int], signals: Signals = SIGNALS) -> None:
        # The main thread may block its own connection while it waits for a process that needs our step.
        self.store = store.clone()
        self.rank, self.size, self.draw, self.signals = rank, size, draw, signals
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
        return draw == self.agreed

    def close(self) -> None:
        """Announce that this process has finished training, so that the others finish too."""
        self._promise(lambda: NOWHERE)
        self._over.set()
        self._thread.join()

    def _promise(self, step: Callable[[], int]) -> None:
        with self.lock:  # so that no step ends in between
            if self.promise is None:
                self.promise = step()
                self.store.set(f"halt promise {self.rank}", str(self.promise))

    def _agree(self) -> None:
        try:
            while not self.signals.wait(POLL_S) and not self.store.check(["halt asked"]):
                if self._over.is_set():
                    return
            if self.signals.number is not None:
                self.store.set("halt asked", str(int(self.signals.number)))
            self._promise(lambda: self.draw() + 1)
            names = [f"halt promise {rank}" for rank in range(self.size)]
            while not self.store.check(names):
                if self._over.wait(POLL_S / 10):
                    return
            self.agreed = max(int(self.store.get(name)) for name in names)
            self.number = int(self.store.get("halt asked"))
        finally:  # even if the store is gone
            self._known.set()
