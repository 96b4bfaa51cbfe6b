"""Lets a training that has begun with SparseLoCo's earlier rule keep it, although the script names no rule."""

import copy
import re
from dataclasses import replace

from distsgd.algorithms.sparseloco import SparseLoCo
from distsgd.core.survival import methods_in
from distsgd.own_loop.method import Method, without_addresses

BEFORE_RULES = re.compile(r"(lookahead=[\d.e-]+)(?=[,)])(?!, rule=)")  # in a description from commit 57859a6d


def migrated(description: str) -> str:
    """Add the settings that commit 57859a6d did not have yet.

    >>> migrated("SparseLoCo(period=8, lookahead=0.3), topology=none")
    "SparseLoCo(period=8, lookahead=0.3, rule='gain', flush=False), topology=none"
    """
    return BEFORE_RULES.sub(r"\1, rule='gain', flush=False", description)


def continuing(method: Method, description: str) -> Method:
    """Return the method that continues the described training. Settings that differ from today's defaults stay."""
    method, description = method.named or method, migrated(description)
    if "rule='gain'" not in description or "rule='clear'" not in method.description:
        return method
    algorithm = copy.deepcopy(method.algorithm)
    for part in (part for part in methods_in(algorithm) if isinstance(part, SparseLoCo)):
        then = description.partition(f"{type(part).__name__}(")[2]
        for key, kind in (("period", int), ("lookahead", float)):
            if getattr(part, key) == getattr(SparseLoCo, key) and (found := re.search(rf"{key}=([\d.e-]+)", then)):
                setattr(part, key, kind(found[1]))
        part.rule, part.flush = "gain", False
    before, after = (without_addresses(repr(each)) for each in (method.algorithm, algorithm))
    return replace(method, algorithm=algorithm, description=method.description.replace(before, after), named=method)


def comparable(settings: dict[str, object]) -> dict[str, object]:
    """Leave the method out of a finished training's settings, if the same script had other defaults then."""
    return {key: value for key, value in settings.items() if key != "method" or not BEFORE_RULES.search(str(value))}
