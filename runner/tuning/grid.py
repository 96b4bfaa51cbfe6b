"""Which rates a search tries. It is a pure function of their outcomes, so a repeated command takes the same way."""

import math
from collections.abc import Generator, Mapping
from dataclasses import dataclass

from distsgd.runner.tuning.outcomes import Outcome, best_of

ANCHOR = 0.1  # without `tuning.start`, all searches share one grid, which has this rate
LARGEST = 1e5


@dataclass(frozen=True)
class Grid:
    """The rates `start` x `factor` ** place, where a place is a whole number until the search refines it."""

    start: float
    factor: float
    refine: int
    most_rates: int  # before refining

    def rate(self, place: float) -> float:
        return float(f"{self.start * self.factor**place:.4g}")

    def rounds(self, outcomes: Mapping[float, Outcome]) -> Generator[list[float], None, None]:
        """Yield the rates of each round. The caller adds their `outcomes` before it asks for the next."""
        places: list[float] = []
        new: list[float] = [-1, 0, 1]
        while new:
            yield [*map(self.rate, new)]
            places = sorted([*places, *new])
            new = [place for place in self._wider(places, outcomes) if self.rate(place) < LARGEST]
            new = new[: self.most_rates - len(places)]
        for level in range(1, self.refine + 1):
            rate = best_of(outcomes)
            if not outcomes[rate].is_useful:
                return
            best = next(place for place in places if self.rate(place) == rate)
            new = [best - 0.5**level, best + 0.5**level]
            yield [*map(self.rate, new)]
            places += new

    def _wider(self, places: list[float], outcomes: Mapping[float, Outcome]) -> list[float]:
        """Go beyond an edge that has the best rate. If no rate was of any use, the best one says nothing."""
        low, high = places[0], places[-1]
        best = best_of(outcomes)
        if not outcomes[best].is_useful:
            return [low - 1] if outcomes[self.rate(high)].broke_off else [low - 1, high + 1]
        return [beyond for edge, beyond in ((low, low - 1), (high, high + 1)) if self.rate(edge) == best]


def nearest_on_grid(rate: float, factor: float) -> float:
    """Round a rate to the grid that all searches share.

    >>> nearest_on_grid(0.19, 2), nearest_on_grid(0.003, 2)
    (0.2, 0.003125)
    """
    return ANCHOR * factor ** round(math.log(rate / ANCHOR, factor))
