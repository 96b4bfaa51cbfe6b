"""Decides whether a method can lose a worker. `algorithms.worker.Algorithm` explains the attributes read here.

A method survives if it only takes means, which then leave out the absent, or if it only gossips.
"""

from collections.abc import Iterator
from typing import Any

from distsgd.errors import ConfigError

MOST_WORKERS = 256


def methods_in(algorithm: Any) -> Iterator[Any]:
    """Yield a method and all methods inside it."""
    yield algorithm
    for name in ("base", "first", "then"):
        if hasattr(algorithm, name):
            yield from methods_in(getattr(algorithm, name))


def steps_in_place(algorithm: Any) -> bool:
    """Return whether a method and all methods inside it declare `steps_in_place` in their own class."""
    return all(vars(type(part)).get("steps_in_place") for part in methods_in(algorithm))


def only_descends(algorithm: Any) -> bool:
    """Return whether each of them declares that, or `steps_in_place`, which implies it."""
    return all(any(map(vars(type(part)).get, ("only_descends", "steps_in_place"))) for part in methods_in(algorithm))


def reuses_memory(algorithm: Any) -> bool:
    """Return whether they all also declare `reuses_memory` in their own class."""
    return steps_in_place(algorithm) and all(vars(type(part)).get("reuses_memory") for part in methods_in(algorithm))


def replays(algorithm: Any) -> bool:
    """Return whether a method declares `replays` in its own class, and takes plain local steps."""
    return bool(vars(type(algorithm)).get("replays")) and not algorithm.is_composite


def shares_optimizer(algorithm: Any) -> bool:
    """Workers that average only gradients stay equal only if their optimizers are equal too."""
    return "gradients" in getattr(algorithm, "sends", ()) or steps_ahead(algorithm)


def steps_ahead(algorithm: Any) -> bool:
    """Return whether a method postpones its steps until their mean gradient has arrived."""
    return "early gradients" in getattr(algorithm, "sends", ())


def sends_early(algorithm: Any) -> bool:
    """Return whether a method awaits its means in later steps."""
    return "early changes" in getattr(algorithm, "sends", ()) or steps_ahead(algorithm)


def gossips(algorithm: Any) -> bool:
    """Return whether a method only talks to neighbours, and can lose one."""
    return _declares(algorithm, "gossips") and all(
        _declares(each, "gossips") or not getattr(each, "sends", True) for each in methods_in(algorithm)
    )


def goes_on(algorithm: Any) -> bool:
    """Return whether a method only takes means, and can leave out a worker."""
    return all(_declares(part, "goes_on") for part in methods_in(algorithm))


def may_grow(algorithm: Any) -> bool:
    """Return whether workers can be added to a running training. A user's class might read `worker.size`."""
    parts = [*methods_in(algorithm)]
    return goes_on(algorithm) and all(_is_built_in(each) and not _declares(each, "counts_workers") for each in parts)


def check_survives(algorithm: Any, is_compressed: bool, method: str, key: str, value: str) -> None:
    """Refuse a method that cannot lose a worker. The user typed `method` to choose it, and `key=value` to survive."""
    remedy = "use a method that only averages (allreduce, local_sgd, diloco) or only gossips (sgp, dpsgd, noloco)"
    parts = [*methods_in(algorithm)]
    if is_compressed and "differences" in getattr(algorithm, "sends", ()):
        reason = "its copies of the neighbours' models are only right if every message arrives"
    elif goes_on(algorithm) or gossips(algorithm):
        return
    elif not getattr(algorithm, "synchronous", True):
        reason = "it is asynchronous, so its workers have no common step at which one could leave or return"
    elif any(getattr(part, "needs_every_message", False) for part in parts):
        reason = "its state is only right if every message arrives"
    elif reasons := [part.needs_everyone for part in parts if _declares(part, "needs_everyone")]:
        reason = reasons[0]
    elif all(map(_is_built_in, parts)) and (algorithm.topology != "none" or any(map(gossips, parts))):
        reason = "it both gossips and averages over all workers, and the two recover in different ways"
    else:
        unsure = next((part for part in parts[::-1] if not _declares(part, "goes_on")), algorithm)
        reason = f"with these settings it uses the class {type(unsure).__name__}, which does not say that it can"
        remedy = f"set goes_on = True or gossips = True in your own class, or {remedy}"
    raise ConfigError(key, value, f"{method} cannot do without a worker, because {reason}", remedy)


def check_workers(key: str, value: object, workers: int, remedy: str) -> None:
    if workers > MOST_WORKERS:
        problem = f"makes {workers} workers, but at most {MOST_WORKERS} can survive failures, as each connects to all"
        raise ConfigError(key, value, problem, remedy)


def _declares(method: object, attribute: str) -> bool:
    """A user's subclass must set the attribute again, because it may send more than its base class."""
    return (_is_built_in(method) or attribute in vars(type(method))) and bool(getattr(method, attribute, False))


def _is_built_in(method: object) -> bool:
    return type(method).__module__.startswith("distsgd.")
