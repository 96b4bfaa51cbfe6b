"""Stops all asynchronous workers at a moment when no message is in flight, so that a checkpoint is consistent.

Worker 0 requests the stop. Each worker then halts between two steps, or while it waits for the others to leave. Message
loops and servers keep running until every message is answered. That is certain once two global counts in a row are
equal, with all messages received and all loops idle (Mattern's four counters; Distributed Computing 1987).
"""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

import torch
import torch.distributed as dist

from distsgd.core.clock import TrainingClock
from distsgd.core.real.messages import Post
from distsgd.runner.errors import HaltedError

POLL_S = 0.002


@dataclass
class Cut:
    """One process's part in a consistent cut."""

    post: Post
    clock: TrainingClock
    hold_followers: Callable[[], None]  # stops the other processes of this worker
    save: Callable[[], HaltedError | None]  # writes the checkpoint, and returns an error if training ends here

    def __post_init__(self) -> None:
        self.asked = False
        self._thread: threading.Thread | None = None
        self._stopped, self._released = threading.Event(), threading.Event()

    def begin(self) -> None:
        """Start the cut, at worker 0's request."""
        if self._thread is not None:
            self._thread.join()  # worker 0 may request a cut while this process is still finishing the last one
        self._stopped.clear()
        self._released.clear()
        self.asked = True
        self._thread = self.post.thread("cut", self._checkpoint)
        self._thread.start()

    def stand(self) -> None:
        """Block the worker's own thread until the cut is over. Raise `HaltedError` if training ends here."""
        self.hold_followers()
        self._stopped.set()
        self._released.wait()
        if self.post.failure is not None:
            raise self.post.failure

    def _checkpoint(self) -> None:
        try:
            if not self.post.worker.is_server:
                self._stopped.wait()
            with self.clock.paused():
                wait_until_quiet(self.post.census)
                with self.post.turn.lock:
                    halted = self.save()
            if halted is not None:
                self.post.fail(halted)
        except BaseException as error:
            self.post.fail(error)
        self.asked = False
        self._released.set()


def wait_until_quiet(census: Callable[[], tuple[int, int, int]]) -> None:
    """Wait until no message is in flight or being handled anywhere. All processes must call this."""
    before: list[int] | None = None
    while True:
        counts = torch.tensor(census())
        dist.all_reduce(counts)
        now = counts.tolist()
        sent, received, busy = now
        if busy == 0 and sent == received and now == before:
            return
        before = now
        time.sleep(POLL_S)
