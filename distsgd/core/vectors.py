"""Protects the vectors that a runtime still needs from an algorithm's in-place changes."""

import sys
from pathlib import Path

from torch import Tensor

from distsgd.algorithms.compression.declared import counted_as
from distsgd.algorithms.worker import Payload, Vector
from distsgd.core.torch_shortcuts import lazy_copy, version
from distsgd.errors import RunFailedError

RUNTIMES = tuple(str(Path(__file__).parents[1] / name) for name in ("core", "runner"))


def as_it_is(x: Vector) -> Vector:
    """Return a copy of x, copy-on-write on a CPU. Runtimes use it for every vector that they keep, send or share."""
    return lazy_copy(x) if isinstance(x, Tensor) else x


def snapshot(payload: Payload) -> Payload:
    return tuple([counted_as(lazy_copy(part), part) if isinstance(part, Tensor) else part for part in payload])


def refuse_changed(x: Vector, since: int, call: str = "gradient") -> None:
    """Fail the run if x has changed in place since that version. The error names the algorithm's `await` line."""
    if version(x) == since:
        return
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_code.co_filename.startswith(RUNTIMES):
        frame = frame.f_back
    raise RunFailedError(
        f"{frame.f_code.co_filename}, line {frame.f_lineno}: x was changed in place between worker.{call}(x) and "
        f"this await; await the {call} first, or change a copy: x = x.clone()"
    )
