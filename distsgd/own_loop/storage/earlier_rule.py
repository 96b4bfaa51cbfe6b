"""Lets a training that has begun with SparseLoCo's earlier rule keep it, although the script names no rule."""

import copy
import re
from dataclasses import replace

from distsgd.algorithms.sparseloco import SparseLoCo
from distsgd.core.survival import methods_in
from distsgd.own_loop.method import Method, without_addresses
from distsgd.own_loop.storage.new_settings import described_like

PERIOD, LOOKAHEAD = r"period=(\d+)", r"outer_lr=[^,]+, lookahead=([\d.e-]+)"  # in the description of a SparseLoCo
BEFORE_RULES = re.compile(LOOKAHEAD + r"(?=[,)])(?!, rule=)")  # as commit 57859a6d wrote it


def _has_sparseloco(method: Method) -> bool:
    return any(isinstance(part, SparseLoCo) for part in methods_in(method.algorithm))


def migrated(description: str, method: Method) -> str:
    """Add the settings that commit 57859a6d's SparseLoCo did not have yet. Other methods may have the same fields."""
    if not _has_sparseloco(method):
        return description
    return BEFORE_RULES.sub(r"\g<0>, rule='gain', flush=False", description)


def continuing(method: Method, description: str) -> Method:
    """Return the method that continues the described training. Settings that differ from today's defaults stay."""
    method, description = method.named or method, migrated(description, method)
    if "rule='gain'" not in description or "rule='clear'" not in method.description:
        return method
    algorithm = copy.deepcopy(method.algorithm)
    for part in (part for part in methods_in(algorithm) if isinstance(part, SparseLoCo)):
        then = description.partition(f"{type(part).__name__}(")[2]
        for key, pattern, kind in (("period", PERIOD, int), ("lookahead", LOOKAHEAD, float)):
            if getattr(part, key) == getattr(SparseLoCo, key) and (found := re.search(pattern, then)):
                setattr(part, key, kind(found[1]))
        part.rule, part.flush = "gain", False
    before, after = (without_addresses(repr(each)) for each in (method.algorithm, algorithm))
    return replace(method, algorithm=algorithm, description=method.description.replace(before, after), named=method)


def comparable(settings: dict[str, object], method: Method) -> dict[str, object]:
    """Leave the method out of a finished training's settings, if the same script had other defaults then."""
    stored = str(settings.get("method"))
    lacks_new_settings = stored == described_like(stored, method) != method.description
    is_earlier = lacks_new_settings or (_has_sparseloco(method) and BEFORE_RULES.search(stored))
    return {key: value for key, value in settings.items() if key != "method" or not is_earlier}
