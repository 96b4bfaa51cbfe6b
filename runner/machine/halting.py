"""Receives the signals after which a run stops. `core.real.last_step` finds a step at which all its processes can."""

import os
import select
import signal
import threading

from distsgd.core.suspension import BEAT_S, SUSPENSIONS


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
