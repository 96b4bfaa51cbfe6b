"""Tells a function that runs at exit how the script has ended. Python does not pass it the exit code."""

import atexit
import builtins
import dis
import gc
import inspect
import sys
import threading
from collections.abc import Callable
from enum import Enum, auto
from functools import cache
from types import TracebackType
from typing import Any

from distsgd.core.variables import script_frames
from distsgd.integrations.patching import surround


class Exit(Enum):
    """How a script has ended."""

    SUCCESS = auto()
    FAILURE = auto()
    UNKNOWN = auto()  # it has raised `SystemExit` by itself


@cache
def noted_codes() -> list[Any]:
    """From now on, note the codes of `exit`. Call this early, because `sys.exit(main())` looks it up first."""
    codes: list[Any] = []

    def note(leave: Callable[[Any], None], code: Any = None) -> None:
        codes.append(code)
        leave(code)

    for module, name in ((sys, "exit"), (builtins, "exit"), (builtins, "quit")):
        if hasattr(module, name):
            surround(module, name, note)
    return codes


def is_raising() -> bool:
    """Return whether an error is leaving a loop of the script. The generator that this closes is not told why."""
    frame = next((each for each in script_frames() if not each.f_code.co_flags & inspect.CO_GENERATOR), None)
    if frame is None:
        return False
    raises_again = "RAISE" in dis.opname[frame.f_code.co_code[frame.f_lasti]]
    traces = (each for each in gc.get_referrers(frame) if isinstance(each, TracebackType))
    return raises_again or any(each.tb_lasti == frame.f_lasti for each in traces)


def at_exit(call: Callable[[Exit], None]) -> None:
    """A script may catch its error and then exit, as Hydra does."""
    codes = noted_codes()
    frame = sys._current_frames()[threading.main_thread().ident or 0]
    while frame.f_back is not None:
        frame = frame.f_back

    def end() -> None:
        has_returned = dis.opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN")
        if hasattr(sys, "last_value") or any(codes[-1:]):
            call(Exit.FAILURE)
        else:
            call(Exit.SUCCESS if has_returned or codes else Exit.UNKNOWN)

    atexit.register(end)
