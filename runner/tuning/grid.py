"""Which values a search tries. It is a pure function of their outcomes, so a repeated command takes the same way.

It tries all neighbours of the best point so far. These include the diagonal ones, because a rate often has to fall
as a momentum rises.
"""

import math
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product

from distsgd.runner.tuning.outcomes import Outcome, Point, best_of
from distsgd.runner.tuning.scales import AROUND, ZERO, Scale

Place = tuple[float, ...]  # on each scale


@dataclass(frozen=True)
class Grid:
    """All combinations of the values of some scales, as far as the method `allows` them."""

    scales: Sequence[Scale]
    refine: int
    most_rates: int  # before refining, if there is one key
    allows: Callable[[Point], bool] = lambda _: True

    @property
    def most_points(self) -> int:
        neighbours = math.prod(len(AROUND) for scale in self.scales if not scale.is_listed) - 1
        return self._before_refining + self.refine * neighbours

    @property
    def _before_refining(self) -> int:
        first = math.prod(len(scale.first) for scale in self.scales)
        return first if all(scale.is_listed for scale in self.scales) else first * self.most_rates // len(AROUND)

    def rounds(self, outcomes: Mapping[Point, Outcome]) -> Generator[list[Point], None, list[int]]:
        """Yield the points of each round. The caller adds their `outcomes` before it asks for the next.

        Return the indices of the scales on which the best point is at an edge that only the search's limit has set.
        """
        tried: dict[Point, Place] = {}
        new = self._new(product(*(scale.first for scale in self.scales)), tried)
        while new:
            yield [*new]
            tried |= new
            wanted = self._new(self._wider(tried, outcomes), tried)
            new = dict([*wanted.items()][: self._before_refining - len(tried)])
        for level in range(1, self.refine + 1):
            best = best_of(outcomes)
            if outcomes[best].is_useful and (new := self._new(_around(tried[best], 0.5**level), tried)):
                yield [*new]
                tried |= new
        best = best_of(outcomes)
        beyond = [point for point in self._new(_around(tried[best], 1), tried) if _moves(point, best) == 1]
        return [
            at
            for at, values in enumerate(zip(*tried, strict=True))
            if best[at] in (min(values), max(values))
            and any(not min(values) <= point[at] <= max(values) for point in beyond)
        ]

    def _new(self, places: Iterable[Place], tried: Mapping[Point, Place]) -> dict[Point, Place]:
        new: dict[Point, Place] = {}
        for place in places:
            values = (scale.value(at) for scale, at in zip(self.scales, place, strict=True))
            point = tuple(value for value in values if value is not None)
            if len(point) == len(place) and point not in tried and self.allows(point):
                new.setdefault(point, place)
        return new

    def _wider(self, tried: Mapping[Point, Place], outcomes: Mapping[Point, Outcome]) -> list[Place]:
        """Return the places to try next, the nearest first. If no point was of any use, the best one says nothing."""
        best = tried[point := best_of(outcomes)]
        is_lost = not outcomes[point].is_useful
        by_place = {place: outcomes[point] for point, place in tried.items()}
        places = [] if is_lost else [*_around(best, 1)]
        has_rate = any(scale.is_rate for scale in self.scales)
        for at, scale in enumerate(self.scales):
            places += _beyond_ends(by_place, best, at, scale.is_rate, is_lost and scale.is_rate == has_rate)
        return sorted(places, key=lambda place: (_moves(place, best), place))


def _beyond_ends(tried: Mapping[Place, Outcome], best: Place, at: int, is_rate: bool, is_lost: bool) -> Iterator[Place]:
    """Lengthen the line of places along the scale `at` through the best one.

    A run that breaks off was unstable, so its rate cannot have been too small. If 0 is best, a tiny value may beat it.
    """

    def on_line(place: float) -> Place:
        return *best[:at], place, *best[at + 1 :]

    line = [place[at] for place in tried if place == on_line(place[at])]
    lowest, highest = min(line), max(line)
    if best[at] == ZERO:
        yield on_line(min((place for place in line if place != ZERO), default=0) - 1)
    elif is_lost or (is_rate and tried[on_line(lowest)].broke_off):
        yield on_line(lowest - 1)
    if is_lost and not (is_rate and tried[on_line(highest)].broke_off):
        yield on_line(highest + 1)


def _around(place: Place, distance: float) -> Iterator[Place]:
    return product(*([at + distance * side for side in AROUND] for at in place))


def _moves(one: Sequence[float], other: Sequence[float]) -> int:
    return sum(a != b for a, b in zip(one, other, strict=True))
