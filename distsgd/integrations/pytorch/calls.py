"""Tells the script's own calls of torch from those that distsgd makes."""

import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

from distsgd.core.joined import noting_refusals
from distsgd.integrations import patching
from distsgd.integrations.muting import file_calls
from distsgd.integrations.patching import Around

PASSING_ON = __name__, patching.__name__, file_calls.__name__, "distsgd.integrations.script_loop.earlier_files"


def is_scripts(frame: FrameType | None) -> bool:
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if module.startswith("distsgd.") and module not in PASSING_ON:
            return False
        frame = frame.f_back
    return threading.current_thread() is threading.main_thread()


def for_script(around: Around) -> Around:
    """Let all other calls go straight to the original."""

    def call(original: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        if not is_scripts(sys._getframe()):
            return original(*arguments, **options)
        with noting_refusals():
            return around(original, *arguments, **options)

    return call
