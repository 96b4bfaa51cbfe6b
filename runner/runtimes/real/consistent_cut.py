"""Holding all asynchronous workers of a run where nothing is under way: the moment of which a checkpoint is made.

Worker 0 calls it. Every worker then stands still between two of its steps, or where it waits for the others to leave;
its loops over messages, and the servers, go on until all that was sent has been taken in and answered. That is so when
two counts in a row, over all processes, find as many messages come as sent, the same number twice, and every loop
waiting (Mattern's four counters; Distributed Computing 1987).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

import torch
import torch.distributed as dist

from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.clock import TrainingClock
from distsgd.runner.runtimes.real.messages import Post

POLL_S = 0.002


class Cut:
    """One process's part in it.

    Args:
        hold_followers: has the other processes of this one's worker stand still too.
        save: writes this process's part of a checkpoint; called while nothing moves. Returns what to raise on every
            process, if training does not go on from here.
    """

    def __init__(
        self,
        post: Post,
        clock: TrainingClock,
        hold_followers: Callable[[], None],
        save: Callable[[], HaltedError | None],
    ) -> None:
        self.post, self.clock, self.hold_followers, self.save = post, clock, hold_followers, save
        self.asked = False
        self._thread: threading.Thread | None = None
        self._stands = threading.Event()
        self._released = threading.Event()
        if post.worker.is_server:
            self._stands.set()

    def begin(self) -> None:
        """Begin, because worker 0 has called."""
        if self._thread is not None:
            self._thread.join()  # of the time before: worker 0 may be at the next when this process is still letting go
        if not self.post.worker.is_server:
            self._stands.clear()
        self._released.clear()
        self.asked = True
        self._thread = self.post.thread("cut", self._watched)
        self._thread.start()

    def stand(self) -> None:
        """Stand still until it is over, on a worker's own thread.

        Raises:
            HaltedError: training does not go on from here.
        """
        self.hold_followers()
        self._stands.set()
        self._released.wait()
        if self.post.failure is not None:
            raise self.post.failure

    def _watched(self) -> None:
        post = self.post
        try:
            self._stands.wait()
            with self.clock.paused():
                settle(post.census)
                with post.turn.lock:
                    halted = self.save()
        except BaseException as error:
            halted = error  # type: ignore[assignment]
        if halted is not None:
            with post.changed:
                post.failure = post.failure or halted
                post.changed.notify_all()
        self.asked = False
        self._released.set()


def settle(census: Callable[[], tuple[int, int, int]]) -> None:
    """Collective: until nothing moves in any process."""
    before: list[int] | None = None
    while True:
        counts = torch.tensor(census())
        dist.all_reduce(counts)
        now = counts.tolist()
        sent, come, busy = now
        if busy == 0 and sent == come and now == before:
            return
        before = now
        time.sleep(POLL_S)
