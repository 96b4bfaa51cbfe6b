"""Combines the arguments of `DistributedOptimizer` with the flags of `distsgd join`."""

from collections.abc import Mapping
from typing import Any

from distsgd.algorithms.worker import Algorithm
from distsgd.core.joined import SPLIT, TAKES_PART, Joined
from distsgd.core.script_process import training_number
from distsgd.errors import require
from distsgd.own_loop.method import AUTO
from distsgd.split_batch.settings import Settings

GUESSES = "model", "loader"  # these keys name the variables of a plain script


def with_flags(joined: Joined, method: str | Algorithm, settings: Mapping[str, Any], **named: Any) -> list[Any]:
    """Return the method's settings, and then the values of the `named` arguments. Those of `--set` win."""
    TAKES_PART[:] = [True]
    training_number(joined)
    name = method if isinstance(method, str) else type(method).__name__
    problem, remedy = f"the script itself asks for {name}", "leave out the flag, or change the script"
    require(joined.method in (None, name), "--method", joined.method, problem, remedy)
    merged = {**settings, **named, **{key: each for key, each in joined.settings.items() if key not in GUESSES}}
    if name != AUTO and "total_steps" in joined.settings:  # it may only say where a script of Accelerate ends
        del merged["total_steps"]
    ours = Settings._fields if joined.batch == SPLIT else ["check"]
    merged = {key: value for key, value in merged.items() if key not in ours}
    values = [merged.pop(key) for key in named]
    return [merged, *values]
