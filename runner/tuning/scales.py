"""The values that a search can try for one key. Each has a place, which is a whole number until the search refines."""

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

ANCHOR = 0.1  # without `tuning.start`, all searches for a rate share one grid, which has this rate
LARGEST = 1e5
ZERO = -math.inf  # the place of 0 among values that are a factor apart
AROUND = (-1.0, 0.0, 1.0)
LIKE_A_MOMENTUM = re.compile(r"momentum|beta")


@dataclass(frozen=True)
class Scale:
    """`value` gives the value at a place, or None beyond the ends. A search begins with the places `first`."""

    value: Callable[[float], float | None]
    first: Sequence[float] = AROUND
    is_rate: bool = False
    is_listed: bool = False  # there are no other places


def rates(start: float, factor: float) -> Scale:
    return Scale(_multiples(start, factor), is_rate=True)


def listed(values: Sequence[float]) -> Scale:
    by_place: dict[float, float] = dict(enumerate(sorted({*values})))
    return Scale(by_place.get, [*by_place], is_listed=True)


def scale_of(name: str, start: float, factor: float, allows: Callable[[float], bool]) -> Scale:
    """Choose the scale of a method's number from its name, its default, and the values that the method allows.

    >>> def first(name, start, allows=lambda value: True):
    ...     scale = scale_of(name, start, 2, allows)
    ...     return [*map(scale.value, scale.first)]
    >>> first("mu", 0.01), first("period", 8), first("momentum", 0.9), first("mu", 0.0)
    ([0.005, 0.01, 0.02], [4, 8, 16], [0.818, 0.9, 0.9474], [0.0, 0.05, 0.1, 0.2])
    >>> first("share", 0.6, lambda value: value <= 1)
    [0.3, 0.6, 1.0]
    """
    if isinstance(start, int):
        return Scale(_whole_numbers(start, factor))
    first = AROUND if start else (ZERO, *AROUND)
    stays_below_1 = LIKE_A_MOMENTUM.search(name) or start >= 0.9 or (allows(0.99) and not allows(1.0))
    if 0 <= start < 1 and stays_below_1:
        return Scale(_fractions(start or 0.5, factor), first)
    ends_at_1 = 0 <= start <= 1 and allows(1.0) and not allows(1.01)
    return Scale(_multiples(start or ANCHOR, factor, 1.0 if ends_at_1 else math.inf), first)


def _multiples(start: float, factor: float, most: float = math.inf) -> Callable[[float], float | None]:
    def value(place: float) -> float | None:
        found = min(float(f"{start * factor**place:.4g}"), most)
        return found if found < LARGEST * max(1, start / 1e3) else None

    return value


def _fractions(start: float, factor: float) -> Callable[[float], float | None]:
    """The odds x / (1 - x) are a factor apart, so the steps shrink towards both 0 and 1."""

    def value(place: float) -> float | None:
        odds = start / (1 - start) * factor**place
        gap = float(f"{min(odds, 1) / (1 + odds):.3g}")  # to the nearer end
        found = start if place == 0 else gap if odds < 1 else round(1 - gap, 12)
        return found if found < 1 else None

    return value


def _whole_numbers(start: int, factor: float) -> Callable[[float], float | None]:
    """Neighbours differ by at least 1. They stay above 0 if `start` is, because a period of 0 may never end."""

    def at(place: int) -> int:
        number = start
        for _ in range(abs(place)):
            number = max(number + 1, round(number * factor)) if place > 0 else min(number - 1, round(number / factor))
        return number

    def value(place: float) -> float | None:
        low, high = at(math.floor(place)), at(math.ceil(place))
        return round(low + (high - low) * (place % 1)) if low >= min(start, 1) else None

    return value


def nearest_on_grid(rate: float, factor: float) -> float:
    """Round a rate to the grid that all searches share.

    >>> nearest_on_grid(0.19, 2), nearest_on_grid(0.003, 2)
    (0.2, 0.003125)
    """
    return ANCHOR * factor ** round(math.log(rate / ANCHOR, factor))
