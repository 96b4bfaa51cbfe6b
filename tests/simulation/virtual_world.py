"""An `Environment` with a virtual clock. Threads are greenlets: one runs at a time, and only a wait lets another run.

So this finds faults in the order of events, and no data races. Each thread draws from its own random stream, which
keeps a run the same whatever order Python gives a set.
"""

import heapq
import itertools
import math
import queue
import random
import signal
import traceback
from collections import deque
from concurrent.futures import Future
from dataclasses import dataclass, field

import torch
from greenlet import getcurrent, greenlet

JITTER_S = 0.001  # the longest time that a thread takes to wake up


class Killed(BaseException):
    """Unwinds the threads of all processes when the simulation ends."""


@dataclass(eq=False)
class Process:
    """One start of a worker's script."""

    name: str
    rank: int
    offset_s: float  # of its clock
    is_dead: bool = False
    frozen_until_s: float = 0.0
    threads: int = 0
    sockets: list = field(default_factory=list)
    handlers: dict = field(default_factory=dict)  # by signal


class Thread:
    def __init__(self, world, process, function, arguments):
        self.world, self.process, self.is_done, self.waits = world, process, False, 0
        self.number = process.threads = process.threads + 1
        self.random = world.stream(process.name, self.number)
        self.greenlet, self._ended = greenlet(lambda: self._run(function, arguments), world.scheduler), Signal(world)

    def __hash__(self):
        return self.number

    def join(self, timeout=None):
        if not self.world.is_over:
            self._ended.wait_for(lambda: self.is_done, timeout)

    def _run(self, function, arguments):
        try:
            torch.set_grad_enabled(True)
            function(*arguments)
        except Killed:
            pass
        except Exception:
            if not self.world.is_over:
                self.world.errors.append(f"{self.process.name}: {traceback.format_exc()}")
        self.is_done = True
        self._ended.notify_all()


class World:
    def __init__(self, seed):
        self.seed, self.time_s, self.is_over = seed, 0.0, False
        self.scheduler, self.running = getcurrent(), None
        self.log, self.errors, self.on_exit = [], [], None
        self._events, self._order, self._threads = [], itertools.count(), []

    def stream(self, *purpose):
        return random.Random(repr((self.seed, *purpose)))

    def note(self, text):
        if not self.is_over:
            self.log.append(f"{self.time_s:8.3f}  {text}")

    def at(self, time_s, action, *arguments):
        heapq.heappush(self._events, (time_s, next(self._order), action, arguments))

    def start(self, process, function, *arguments):
        self._threads.append(thread := Thread(self, process, function, arguments))
        self.wake(thread, 0)
        return thread

    def wake(self, thread, after_s):
        """End the thread's current wait, unless something else ends it first."""
        self.at(self.time_s + after_s + JITTER_S * thread.random.random(), self._resume, thread, thread.waits)

    def wait(self, timeout_s):
        """Let other threads run, until `wake` or the timeout."""
        if not self.is_over:
            if timeout_s is not None:
                self.wake(self.running, timeout_s)
            has_grad = torch.is_grad_enabled()  # torch keeps that for each real thread
            self.scheduler.switch()
            torch.set_grad_enabled(has_grad)
        if self.is_over:
            raise Killed

    def run(self, is_done, limit_s):
        with torch.enable_grad():
            while self._events and not (is_done() or self.errors) and self.time_s < limit_s:
                self.time_s, _, action, arguments = heapq.heappop(self._events)
                action(*arguments)
            self.is_over = True
            for thread in self._threads:
                if thread.greenlet:
                    self.running = thread
                    thread.greenlet.switch()

    def _resume(self, thread, waits):
        if thread.waits != waits or thread.is_done or thread.process.is_dead:
            return
        if (frozen_s := thread.process.frozen_until_s - self.time_s) > 0:
            self.wake(thread, frozen_s)
            return
        self.running, thread.waits = thread, waits + 1
        thread.greenlet.switch()

    # -- the environment ---------------------------------------------------------------------------------------------

    def now(self):
        return self.time_s + self.running.process.offset_s

    unix_time = now

    def sleep(self, seconds):
        self.wait(seconds)

    def new_name(self):
        return f"{self.running.random.getrandbits(32):08x}"

    def spawn(self, function, *arguments, name=""):
        return self.start(self.running.process, function, *arguments)

    def current_thread(self):
        return self.running

    def lock(self):
        return Condition(self)

    def condition(self):
        return Condition(self)

    def event(self):
        return Event(self)

    def queue(self):
        return Queue(self)

    def future(self):
        future = Future()
        future._condition = Condition(self)
        return future

    def handler_of(self, number):
        return self.running.process.handlers.get(number, signal.SIG_DFL)

    def handle(self, number, handler):
        self.running.process.handlers[number] = handler

    def raise_signal(self, number):
        """Only signals without a handler are raised."""
        self.on_exit(self.running.process)
        self.wait(None)


class Signal:
    def __init__(self, world):
        self.world, self._waiting = world, []

    def wait(self, timeout=None):
        self._waiting.append(entry := (self.world.running, self.world.running.waits))
        self.world.wait(timeout)
        if entry in self._waiting:
            self._waiting.remove(entry)

    def wait_for(self, holds, timeout=None):
        deadline_s = math.inf if timeout is None else self.world.time_s + timeout
        while not (found := holds()) and self.world.time_s < deadline_s:
            self.wait(None if timeout is None else deadline_s - self.world.time_s)
        return found

    def notify_all(self):
        waiting, self._waiting = self._waiting, []
        for thread, _ in waiting:
            self.world.wake(thread, 0)


class Condition(Signal):
    """It is also a lock that its owner may take again."""

    def __init__(self, world):
        super().__init__(world)
        self._owner, self._depth, self._freed = None, 0, Signal(world)

    def acquire(self, blocking=True):
        if self._depth and self._owner is not self.world.running and not self.world.is_over:
            if not blocking:
                return False
            self._freed.wait_for(lambda: not self._depth)
        self._owner, self._depth = self.world.running, self._depth + 1
        return True

    def release(self, *_):
        self._depth -= 1
        if not self._depth:
            self._freed.notify_all()

    __enter__, __exit__ = acquire, release

    def wait(self, timeout=None):
        depth, self._depth = self._depth, 1
        self.release()
        super().wait(timeout)
        self.acquire()
        self._depth = depth


class Event:
    def __init__(self, world):
        self._is_set, self._changed = False, Signal(world)

    def set(self):
        self._is_set = True
        self._changed.notify_all()

    def clear(self):
        self._is_set = False

    def wait(self, timeout=None):
        return self._changed.wait_for(lambda: self._is_set, timeout)


class Queue:
    def __init__(self, world):
        self._items, self._changed = deque(), Signal(world)

    def put(self, item):
        self._items.append(item)
        self._changed.notify_all()

    def get(self):
        self._changed.wait_for(lambda: self._items)
        return self._items.popleft()

    def get_nowait(self):
        if not self._items:
            raise queue.Empty
        return self._items.popleft()

    def empty(self):
        return not self._items
