"""The errors that every part of distsgd may raise. `runner/errors.py` adds those of runs and jobs."""

from __future__ import annotations

from typing import Any


class DistsgdError(Exception):
    """The base class of all errors of distsgd."""


class ConfigError(DistsgdError, ValueError):
    """A setting, a flag or an input file is wrong.

    Args:
        key: what is wrong, as the user knows it: `algorithm.period`, `--nodes` or the path of a file.
        value: its value, or `...` if there is none to show.
        problem: what is wrong with it, and what is allowed.
        remedy: what to do, unless the problem already says it.

    `ConfigError(text)` is an error without a key.

    >>> print(ConfigError("device", "cuda", "torch finds no GPU", "use device=cpu"))
    device=cuda: torch finds no GPU; use device=cpu
    """

    def __init__(self, key: object = "", value: Any = ..., problem: str = "", remedy: str = "") -> None:
        if not problem:
            key, problem = "", str(key)
        self.key, self.value, self.problem, self.remedy = str(key), value, problem, remedy
        subject = self.key
        if value is not ...:
            subject += (" " if subject.startswith("-") else "=") + as_typed(value)
        super().__init__((f"{subject}: " if subject else "") + problem + (f"; {remedy}" if remedy else ""))


class UnshareableError(ConfigError):
    """A script's loop cannot be divided among machines. `distsgd start` then lets it train alone."""


class LoopError(DistsgdError, RuntimeError):
    """A training loop calls `DistributedOptimizer` at the wrong time, or its workers are out of step."""


class ParametersChangedError(LoopError):
    """A script has changed which parameters it trains. Under `distsgd start`, it then trains alone or is refused."""


class RunFailedError(DistsgdError):
    """A run failed. The message says which rank failed first, and how."""

    rank: int | None = None


class UnwritableError(RunFailedError, OSError):
    """A file of a run cannot be written: the disk or a quota is full, or the file system is read-only."""

    def __str__(self) -> str:
        return f"{self.filename}: cannot be written ({self.strerror}); make room there, or choose another results_dir"


def require(holds: object, key: object, value: Any, problem: str, remedy: str = "") -> None:
    """Raise a `ConfigError` unless the condition holds."""
    if not holds:
        raise ConfigError(key, value, problem, remedy)


def require_shareable(holds: object, key: object, value: Any, problem: str, remedy: str = "") -> None:
    if not holds:
        raise UnshareableError(key, value, problem, remedy)


def as_typed(value: Any) -> str:
    """Write a value as it is typed on the command line: true, null, [1,2], {worker:3,dies_at_s:5}."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{key}:{as_typed(each)}" for key, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(as_typed, value)) + "]"
    if value is None:
        return "null"
    return str(value).lower() if isinstance(value, bool) else str(value)
