"""Holds back SIGTERM and Ctrl-C until the top of the loop, where a worker can save. A second signal acts at once."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.lifecycle import Lifecycle
from distsgd.core.environment import env

NUMBERS: tuple[int, ...] = signal.SIGINT, signal.SIGTERM
DEFAULTS = signal.SIG_DFL, signal.default_int_handler


class Notices:
    def __init__(self, lifecycle: Lifecycle) -> None:
        self.lifecycle = lifecycle
        self.number = 0  # of the signal that is held
        self._handlers: dict[int, Any] = {}  # the script's
        self._holds_in: int | None = None  # a forked child has another pid

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Enclose the script's loop."""
        self._holds_in = os.getpid()
        for number in NUMBERS:
            if (handler := env.handler_of(number)) not in (None, signal.SIG_IGN, self._receive):
                self._handlers[number] = handler
                env.handle(number, self._receive)
        try:
            yield
        finally:
            self._holds_in = None
            for number, handler in self._handlers.items():
                if env.handler_of(number) == self._receive:
                    env.handle(number, handler)
            if self.number:  # the script has left its loop. An exception would be lost here, so it comes later
                env.spawn(_send_soon, self._take())

    def deliver(self, number: int, save: Callable[[], None], leave: Callable[[], None]) -> None:
        """Let a signal act. If the script has no handler of its own, its worker saves first."""
        self._take()
        if (handler := self._handlers.get(number, signal.SIG_DFL)) in DEFAULTS:
            save()
        if handler is signal.SIG_DFL:
            leave()
        _act(handler, number, None)

    def _take(self) -> int:
        number, self.number = self.number, 0
        if self.lifecycle.transport is not None:
            self.lifecycle.membership.is_hurried = False
        return number

    def _receive(self, number: int, frame: Any) -> None:
        transport = self.lifecycle.transport
        if self.number or self._holds_in != os.getpid() or not transport or transport.membership.stage < Stage.MEMBER:
            self.number = 0
            _act(self._handlers[number], number, frame)
            return
        self.number, transport.membership.is_hurried = number, True
        name = signal.Signals(number).name
        transport.membership.settings.say_soon(f"has got {name}, and ends its step first. A second one acts at once")


def _act(handler: Any, number: int, frame: Any) -> None:
    if handler is signal.SIG_DFL:
        env.handle(number, handler)
        env.raise_signal(number)
    else:
        handler(number, frame)


def _send_soon(number: int) -> None:
    env.sleep(0.01)
    env.raise_signal(number)
