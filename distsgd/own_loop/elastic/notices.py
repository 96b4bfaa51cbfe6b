"""Holds back SIGTERM and Ctrl-C until the top of the loop, where a worker can save. A second signal acts at once."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.lifecycle import Lifecycle
from distsgd.core.environment import env
from distsgd.errors import LoopError

STOPS = signal.SIGINT, signal.SIGTERM
NUMBERS: tuple[int, ...] = *STOPS, signal.SIGUSR1, signal.SIGUSR2  # SLURM's warnings, if the script handles them
Save = Callable[..., bool | None]  # like `optimizer.save`, but alone. False holds the signal for another attempt
DEFAULTS = signal.SIG_DFL, signal.default_int_handler
RETRY_S = 1.0


class Notices:
    def __init__(self, lifecycle: Lifecycle, say: Callable[[str], None]) -> None:
        self.lifecycle, self.say = lifecycle, say
        self.resumes_from: str | os.PathLike[str] | None = None  # the folder of `load()`
        self.saved: tuple[Any, ...] | None = None  # the arguments with which to save there
        self.always_saves = False  # the handlers are a framework's, and not the script's own decision
        self.is_patient = False  # a second signal waits for the save too, as under `distsgd join`
        self.was_delivered = False  # a handler has got a signal, and has let the script go on
        self.held = 0  # the signal that this process holds
        self._handlers: dict[int, Any] = {}  # the script's
        self._holds_in: int | None = None  # a forked child has another pid

    def is_resumed_from(self, folder: str | os.PathLike[str]) -> bool:
        return self.resumes_from is not None and Path(folder) == Path(self.resumes_from)

    @contextmanager
    def holding(self, save: Save) -> Iterator[None]:
        """Enclose the script's loop. If it `is_patient`, signals without a handler also wait for the next loop."""
        self._hold([number for number in NUMBERS if number in STOPS or callable(env.handler_of(number))])
        goes_on = False
        try:
            yield
            goes_on = self.is_patient and not self.held and not self.lifecycle.worker.is_over
        finally:
            if not self.held:  # from here on, a first signal acts at once
                self._holds_in = None
            number = self.held
            try:
                if number and self.lifecycle.transport and self.lifecycle.membership.local.size == 1:
                    self._insist(number, save)  # the signal may have ended its loader, and so its loop
            finally:
                self._let_go()
                if number:  # an exception would be lost here, so it comes later
                    env.spawn(_send_soon, number)
        if goes_on:
            self._hold(_unhandled())

    @contextmanager
    def postponing(self) -> Iterator[None]:
        """Enclose `finish()`. If it `is_patient`, a signal then waits until the final model is on a disk."""
        if not self.is_patient:
            yield
            return
        self._hold(_unhandled())
        try:
            yield
        finally:
            number = self.held
            self._let_go()
            if number:
                env.raise_signal(number)

    def _hold(self, numbers: list[int]) -> None:
        self._holds_in = os.getpid()
        for number in numbers:
            self._replace(number, self._receive)

    def _let_go(self) -> None:
        self._holds_in = None
        self._release()
        for number in NUMBERS:
            self._put_back(number, self._receive)

    def deliver(self, number: int, save: Save, leave: Callable[[], None]) -> None:
        if not self._save_by_default(number, save):
            return
        self._release()
        if (handler := self._handlers.get(number, signal.SIG_DFL)) is signal.SIG_DFL:
            leave()
        _act(handler, number, None)
        self.was_delivered = True

    def _insist(self, number: int, save: Save) -> None:
        """Wait for room on the disk, because no later step brings another attempt."""
        while not self._save_by_default(number, save):
            env.sleep(RETRY_S)

    def _save_by_default(self, number: int, save: Save) -> bool:
        """Return whether the signal may act. A script with a handler of its own decides for itself."""
        if self._handlers.get(number, signal.SIG_DFL) not in DEFAULTS and not (self.always_saves and self.saved):
            return True
        if self.saved is None:
            self.say("stops without a checkpoint, because its script has not saved into the folder that it loads from")
            return True
        if not self.is_patient:
            self.say(f"saves step {self.lifecycle.worker.step} into {self.saved[0]}, and stops")
        try:
            return save(*self.saved) is not False
        except LoopError as error:
            self.say(f"COULD NOT SAVE: {error}")
            return True

    def _receive(self, number: int, frame: Any) -> None:
        transport = self.lifecycle.transport
        is_member = transport is not None and transport.membership.stage >= Stage.MEMBER
        is_held = self._holds_in == os.getpid()
        if is_held and self.is_patient and (self.held or (self.saved and not is_member)):
            self.held = self.held or number
            return
        if self.held or not is_held or not is_member:
            self._release()
            _act(self._handlers[number], number, frame)
            return
        assert transport is not None
        self.held, transport.membership.is_hurried = number, True
        if callable(env.handler_of(signal.SIGCHLD)):  # a DataLoader's would raise an error in the middle of the step
            self._replace(signal.SIGCHLD, _ignore)
        name = signal.Signals(number).name
        second = "" if self.is_patient else ". A second one acts at once"
        transport.membership.settings.say_soon(f"has got {name}, and ends its step first{second}")

    def _release(self) -> None:
        self.held = 0
        self._put_back(signal.SIGCHLD, _ignore)
        if self.lifecycle.transport is not None and self.lifecycle.membership.is_member:
            self.lifecycle.membership.is_hurried = False

    def _replace(self, number: int, ours: Any) -> None:
        if (handler := env.handler_of(number)) not in (None, signal.SIG_IGN, ours):
            self._handlers[number] = handler
            env.handle(number, ours)

    def _put_back(self, number: int, ours: Any) -> None:
        if env.handler_of(number) == ours:
            env.handle(number, self._handlers[number])


def _unhandled() -> list[int]:
    return [number for number in STOPS if env.handler_of(number) in DEFAULTS]


def _ignore(*_: object) -> None:
    """Unlike SIG_IGN, this leaves a child's exit code to whoever waits for it."""


def _act(handler: Any, number: int, frame: Any) -> None:
    if handler is signal.SIG_DFL:
        env.handle(number, handler)
        env.raise_signal(number)
    else:
        handler(number, frame)


def _send_soon(number: int) -> None:
    env.sleep(0.01)
    env.raise_signal(number)
