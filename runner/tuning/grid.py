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

    def rounds(self, outcomes: Mapping[float, Outcome]) -> Generator[list[float]]:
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
        """Go beyond an edge that has the best rate. If no rate was of any use, the best one says nothing.

        A run that breaks off was unstable, so its rate cannot have been too small.
        """
        lowest, highest = self.rate(places[0]), self.rate(places[-1])
        best = best_of(outcomes)
        is_lost = not outcomes[best].is_useful
        goes_down = is_lost or best == lowest or outcomes[lowest].broke_off
        goes_up = not outcomes[highest].broke_off and (is_lost or best == highest)
        return [places[0] - 1] * goes_down + [places[-1] + 1] * goes_up


def nearest_on_grid(rate: float, factor: float) -> float:
    """Round a rate to the grid that all searches share.

    >>> nearest_on_grid(0.19, 2), nearest_on_grid(0.003, 2)
    (0.2, 0.003125)
    """
    return ANCHOR * factor ** round(math.log(rate / ANCHOR, factor))
