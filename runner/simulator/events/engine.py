"""Virtual time: an event heap, and the coroutines that wait for its events.

Events happen in order of time, and ties in the order of posting, so a run is deterministic. A coroutine that awaits a
`Pending` is parked until that completes. Everything else that it does takes no virtual time.
"""

from __future__ import annotations

import contextlib
import heapq
import inspect
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import Any, Generic, TypeVar

from distsgd.algorithms.worker import Vector
from distsgd.runner.errors import DeadlockError

T = TypeVar("T")
type Inside = Callable[[], contextlib.AbstractContextManager[None]]


class Pending(Generic[T]):
    """An operation in progress. At most one task waits for it."""

    __slots__ = ("done", "task", "value")

    def __init__(self) -> None:
        self.done = False
        self.value: T
        self.task: Task | None = None

    @property
    def arrived(self) -> bool:
        return self.done

    def __await__(self) -> Generator[Pending[T], None, T]:
        if not self.done:
            yield self
        return self.value

    def complete(self, value: T) -> None:
        self.done, self.value = True, value
        self.wake()

    def wake(self) -> None:
        if self.task is not None:
            task, self.task = self.task, None
            task.advance()

    def stood_still(self, since_s: float) -> None:
        """Postpone the operation, because the waiting worker was paused from `since_s` until now."""

    def describe(self) -> str:
        """Complete the sentence "worker 3 waits for ..." of a deadlock report."""
        return "an event"


class Task:
    """Drives an algorithm's `run` on one worker and calls `yielded` with each iterate.

    If `run` only wraps a coroutine, pass that as `awaited`, so that it is closed even if it never starts.
    `inside` enters the worker's process, if it has its own.
    """

    def __init__(
        self,
        engine: Engine,
        name: str,
        run: AsyncGenerator[Vector],
        yielded: Callable[[Vector], None],
        awaited: Coroutine[Any, Any, None] | None = None,
        inside: Inside | None = None,
    ) -> None:
        self.engine, self.name, self._awaited, self._inside = engine, name, awaited, inside
        self._run, self._yielded = run, yielded
        self._step: Generator[Any, None, Vector] | None = None  # begun late, since Python warns of one that never ran
        self.waits_for: Pending[Any] | None = None
        self.paused_s: float | None = None  # when the current pause began
        self._is_due = False  # it was woken during the pause

    def advance(self) -> None:
        """Run until the coroutine waits for something, or ends."""
        if self.paused_s is not None:
            self._is_due = True
            return
        while True:
            try:
                if self._inside is None:
                    pending = self._begun().send(None)
                else:
                    with self._inside():
                        pending = self._begun().send(None)
            except StopIteration as stop:
                self._yielded(stop.value)
                self._step = None
                if self.paused_s is not None:  # held between two steps
                    self.waits_for, self._is_due = None, True
                    return
            except StopAsyncIteration:
                self.waits_for = None
                self.engine.end(self)
                return
            else:
                pending.task = self
                self.waits_for = pending
                return

    def _begun(self) -> Generator[Any, None, Vector]:
        self._step = self._step or anext(self._run).__await__()
        return self._step

    def pause(self) -> None:
        self.paused_s = self.engine.now

    def resume(self) -> None:
        assert self.paused_s is not None, f"{self.name} is not paused"
        since_s, self.paused_s = self.paused_s, None
        if self._is_due:
            self._is_due = False
            self.advance()
        elif self.waits_for is not None:
            self.waits_for.stood_still(since_s)

    def close(self) -> None:
        """Kill the task."""
        if self.waits_for is not None:
            self.waits_for.task = None
        with contextlib.suppress(GeneratorExit, StopIteration, StopAsyncIteration):
            self._begun().throw(GeneratorExit())
        self.forsake()
        self.engine.end(self)

    def forsake(self) -> None:
        """Close a coroutine that never started, so that Python does not warn about it."""
        if self._awaited is not None and inspect.getcoroutinestate(self._awaited) == inspect.CORO_CREATED:
            self._awaited.close()


class VirtualClock:
    """Shows an engine's time through the interface of the real training clock."""

    suspended_s = 0.0

    def __init__(self, engine: Engine) -> None:
        self.engine = engine

    def now(self) -> float:
        return self.engine.now


class Engine:
    """The event heap and the current virtual time in seconds."""

    def __init__(self) -> None:
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[Any], None], Any]] = []
        self._posted = 0
        self.tasks: dict[Task, None] = {}  # a set that keeps its order
        self.held: list[Task] = []

    def at(self, time_s: float, action: Callable[[Any], None], argument: Any = None) -> None:
        """Call action(argument) at a virtual time, not before now."""
        heapq.heappush(self._events, (time_s, self._posted, action, argument))
        self._posted += 1

    def withdraw(self, argument: object) -> None:
        """Remove all events that were posted with this argument."""
        self._events[:] = [event for event in self._events if event[3] is not argument]
        heapq.heapify(self._events)

    def start(self, task: Task) -> None:
        self.tasks[task] = None
        self.at(self.now, lambda _: task.advance() if task in self.tasks else None)

    def hold(self, task: Task) -> None:
        """Pause a task between two steps, until `release`."""
        task.pause()
        self.held.append(task)

    def release(self) -> None:
        """Resume the held tasks in the order of their start, as a loaded run does. It decides who gets which batch."""
        held, self.held = {*self.held}, []
        for task in [each for each in self.tasks if each in held]:
            task.resume()

    def end(self, task: Task) -> None:
        self.tasks.pop(task, None)

    def stop(self) -> None:
        """End `run` early. Call this at the end of a step."""
        self.close()
        for task in self.tasks:
            task.pause()
        self.tasks.clear()

    def close(self) -> None:
        for task in self.tasks:
            task.forsake()

    def run(self, is_needed: Callable[[], object] = lambda: True) -> None:
        """Process events while that is needed, until all tasks have ended or nothing can happen without the `held`."""
        events, pop = self._events, heapq.heappop
        while self.tasks and is_needed():
            if not events:
                if self.held:
                    return
                raise DeadlockError(self._who_waits())
            self.now, _, action, argument = pop(events)
            action(argument)

    def _who_waits(self, most: int = 8) -> str:
        waits = [f"{t.name} waits for {t.waits_for.describe()}" for t in self.tasks if t.waits_for]
        more = [f"and {len(waits) - most} more"] if len(waits) > most else []
        return f"deadlock at {self.now:.6g} s of virtual time: " + "; ".join(waits[:most] + more)
