"""The clock, the threads, the signals and the chance of the code that survives failures.

That code uses them only through `env`. So tests/simulation can run it unchanged, on a virtual clock and in an order
that a seed fixes.
"""

import contextlib
import os
import signal
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from distsgd.core.network.streams import in_background


class Environment:
    def now(self) -> float:
        """Return seconds that never go back. Only their differences mean something."""
        return time.monotonic()

    def unix_time(self) -> float:
        return time.time()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def new_name(self) -> str:
        """Return a name that nobody has used."""
        return uuid.uuid4().hex

    def spawn(self, function: Callable[..., object], *arguments: Any, name: str = "links") -> threading.Thread:
        """Start a thread that does not keep the process alive."""
        return in_background(function, *arguments, name=name)

    def current_thread(self) -> threading.Thread:
        return threading.current_thread()

    def lock(self) -> threading.Lock:
        return threading.Lock()

    def condition(self) -> threading.Condition:
        return threading.Condition()

    def event(self) -> threading.Event:
        return threading.Event()

    def queue(self) -> SimpleQueue[Any]:
        return SimpleQueue()

    def future(self) -> Future[Any]:
        return Future()

    def handler_of(self, number: int) -> Any:
        return signal.getsignal(number)

    def handle(self, number: int, handler: Any) -> None:
        with contextlib.suppress(ValueError):  # only the main thread gets signals
            signal.signal(number, handler)

    def raise_signal(self, number: int) -> None:
        os.kill(os.getpid(), number)


env = Environment()
