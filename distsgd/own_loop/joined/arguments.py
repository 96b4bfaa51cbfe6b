"""Combines the arguments of `DistributedOptimizer` with the flags of `distsgd join`."""

from collections.abc import Mapping
from typing import Any

from distsgd.algorithms.worker import Algorithm
from distsgd.core.joined import TAKES_PART, Joined
from distsgd.errors import require
from distsgd.own_loop.method import AUTO


def arguments(
    joined: Joined, method: str | Algorithm, settings: Mapping[str, Any], detection_s: float | None, timeout_s: float
) -> tuple[tuple[float | None, float], dict[str, Any]]:
    """Return `detection_s` and `timeout_s`, and the method's settings. Those of `--set` replace the script's."""
    TAKES_PART[:] = [True]
    name = method if isinstance(method, str) else type(method).__name__
    problem, remedy = f"the script itself asks for {name}", "leave out the flag, or change the script"
    require(joined.method in (None, name), "--method", joined.method, problem, remedy)
    merged = {**settings, **joined.settings}
    if name != AUTO and "total_steps" in joined.settings:  # it may only say where a script of Accelerate ends
        del merged["total_steps"]
    return (merged.pop("detection_s", detection_s), merged.pop("timeout_s", timeout_s)), merged
