"""Notices workers that are out of step, so that a loop never hangs in silence.

A thread in each process publishes its step count in the process group's store. A step itself sends nothing.
"""

import contextlib
import json
import logging
import re
import threading
import time
import uuid
from collections.abc import Sequence
from typing import NamedTuple

import torch.distributed as dist

from distsgd.core.real.store import default_store
from distsgd.errors import DistsgdError, LoopError, RunFailedError
from distsgd.own_loop.ranks.layout import Layout

BEAT_S = 1.0
PATIENCE_S = 20.0  # a longer wait for another process is reported
GRACE_S = 5.0  # the wait for the other processes, in a call that they need not make
EXITED = "exited"
SAME_STEPS = "all workers must call step() equally often, so give each the same number of batches"
ONE_WORKER = "the processes of a worker must take the same steps. If one is frozen, kill it, and the worker can return"
BROKEN = re.compile(r"gloo|nccl|timed out|connection", re.IGNORECASE)
log = logging.getLogger("distsgd")


class Status(NamedTuple):
    step: int  # the steps that a process has begun
    place: str  # the meeting that it waits in, EXITED, or ""


class Watch:
    """As a context manager, it turns a broken connection into an error that says which process is behind."""

    is_elastic = False  # then it only watches the processes of one worker
    is_alone = False  # this process saves without the others of its worker

    def __init__(self, layout: Layout, synchronous: bool) -> None:
        self.rank, self.everybody, self.synchronous = layout.rank, range(layout.ranks), synchronous
        self.timeout_s = layout.timeout.total_seconds()
        prefix = f"distsgd {layout.gather(uuid.uuid4().hex)[0]}"
        # With its own connection, the thread can still report while the script is blocked in the store.
        self.store = dist.PrefixStore(prefix, default_store().clone())  # type: ignore[attr-defined]
        self.done = self.step = 0
        self.place = ""
        self._passed: set[str] = set()  # the meetings since the last step
        self._missed: set[str] = set()  # the calls that this process has once made without the others
        self._lock, self._closed = threading.RLock(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="distsgd watch", daemon=True)
        self._publish()
        layout.barrier()  # now every process has a status
        self._thread.start()

    def begin_step(self) -> None:
        self.step = self.done + 1

    def end_step(self) -> None:
        self.done = self.step
        if self.synchronous:
            self._passed.clear()

    def _publish(self) -> None:
        with self._lock:
            self.store.set(str(self.rank), json.dumps([self.step, self.place]))

    def _statuses(self, ranks: Sequence[int]) -> dict[int, Status]:
        texts = self.store.multi_get([*map(str, ranks)])
        return {rank: Status(*json.loads(text)) for rank, text in zip(ranks, texts, strict=True) if rank != self.rank}

    def _run(self) -> None:
        last, since, patience_s = (0, ""), time.monotonic(), PATIENCE_S
        with contextlib.suppress(RuntimeError):  # the process that holds the store has ended
            while not self._closed.wait(BEAT_S):
                if last != (self.step, self.place):
                    last, since, patience_s = (self.step, self.place), time.monotonic(), PATIENCE_S
                    self._publish()
                elif (waited_s := time.monotonic() - since) > patience_s:
                    patience_s *= 2
                    if reason := self._who_is_late():
                        text = "distsgd: rank %d has waited %.0f s, and gives up after timeout_s=%g: %s"
                        log.warning(text, self.rank, waited_s, self.timeout_s, reason)

    def _who_is_late(self) -> str | None:
        for rank, other in sorted(self._statuses(self.everybody).items(), key=lambda item: item[1].step):
            if self.synchronous and other.step < self.step:
                state = "has exited after" if other.place == EXITED else "has only reached"
                if self.is_elastic:  # these counts begin when a process joins
                    return f"process {rank} of this worker does not answer; {ONE_WORKER}"
                return f"it is in step {self.step}, but rank {rank} {state} step {other.step}; {SAME_STEPS}"
            if self.place and other.place != self.place:
                return f"rank {rank} has not called {self.place.split()[0]} yet; all ranks must call it"
        return None

    def meet(self, call: str, ranks: Sequence[int] | None = None, why: str = "") -> None:
        """Wait until these ranks, by default all, make the same call. Raise an error if one of them never will."""
        ranks = ranks or self.everybody
        scope = f"among {len(ranks)} from {ranks[0]}"
        number = sum(place.endswith(scope) for place in self._passed)
        self.place = f"{call} {self.done if self.synchronous else 0} {number} {scope}"
        began = time.monotonic()
        try:
            with self:
                self._publish()
                arrived = self.store.add(self.place, 1)
                while arrived < len(ranks):
                    time.sleep(min(0.2, (waited_s := time.monotonic() - began) / 10))
                    reason = self._who_never_comes(ranks, scope) if waited_s > BEAT_S else None
                    if waited_s > self.timeout_s:
                        reason = reason or f"not all others did within timeout_s={self.timeout_s:g}"
                    arrived = self.store.add(self.place, 0)  # read last, because a rank may have come and gone
                    if reason and arrived < len(ranks):
                        when = ", after the same number of steps" if self.synchronous else ""
                        raise LoopError(
                            f"rank {self.rank} called {call} after step {self.done}, but {reason}; "
                            f"all ranks must call it{why or when}"
                        )
            self._passed.add(self.place)
        finally:
            self.place = ""

    def do_all_call(self, call: str) -> bool:
        """Return whether all processes make this call at about the same time. All who ask get the same answer."""
        prefix = f"{call} after {self.done}, "
        key = f"{prefix}{sum(each.startswith(prefix) for each in self._passed)} times"
        self._passed.add(key)
        deadline_s = time.monotonic() + (GRACE_S / 10 if call in self._missed else GRACE_S)
        with self:
            arrived = self.store.add(key, 1)
            while arrived < len(self.everybody) and time.monotonic() < deadline_s:
                time.sleep(0.005)
                arrived = self.store.add(key, 0)
            verdict = self.store.compare_set(f"{key}?", "", "all" if arrived == len(self.everybody) else "some")
        if verdict != b"all":
            self._missed.add(call)
        return bool(verdict == b"all")

    def _who_never_comes(self, ranks: Sequence[int], scope: str) -> str | None:
        for rank, other in self._statuses(ranks).items():
            if other.place == EXITED:
                return f"rank {rank} exited after step {other.step}"
            if self.synchronous and other.step > self.step:
                return f"rank {rank} went on to step {other.step}"
            is_level = other.step == self.step or not self.synchronous
            if is_level and other.place.endswith(scope) and other.place not in (self.place, *self._passed):
                call, done, *_ = other.place.split()
                if done == self.place.split()[1]:
                    return f"rank {rank} called {call}"
        return None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self.is_elastic and isinstance(error, RunFailedError):
            raise LoopError(str(error)) from error
        if isinstance(error, RuntimeError) and not isinstance(error, DistsgdError) and BROKEN.search(str(error)):
            rule = SAME_STEPS if self.synchronous else "with an asynchronous method, all workers must call finish()"
            rule = ONE_WORKER if self.is_elastic else rule
            reason = f"another process has crashed, exited or timed out in step {self.step}; {rule}"
            with contextlib.suppress(RuntimeError):
                reason = self._who_is_late() or reason
            raise LoopError(f"rank {self.rank} lost contact: {reason}") from error

    def close(self, tell_others: bool) -> None:
        self._closed.set()
        if threading.current_thread() is not self._thread:  # the garbage collector may call this in any thread
            self._thread.join()
        if tell_others:
            self.place = EXITED
            with contextlib.suppress(RuntimeError):
                self._publish()


class NoWatch(Watch):
    """Publishes nothing and waits for nobody. It is for workers without a process group of their own."""

    def __init__(self) -> None:
        self.done, self.synchronous = 0, False

    def meet(self, call: str, ranks: Sequence[int] | None = None, why: str = "") -> None:
        pass

    def do_all_call(self, call: str) -> bool:
        return True

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self.is_elastic and isinstance(error, RunFailedError):
            raise LoopError(str(error)) from error

    def close(self, tell_others: bool) -> None:
        pass
