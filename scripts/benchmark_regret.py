"""Check how much time a user loses by following `experiments recommend`.

    python scripts/benchmark_regret.py dataset=fashion_mnist [--steps 256] [--bandwidth 10G 1G 100M] [--slow 1G]
    python scripts/benchmark_regret.py dataset=shakespeare optimizer=muon

Each setting has four machines, 30M parameters and 0.1 s per step. After the normal race, a much wider one tries every
method that can use the same optimizer and is not a combination of others, and AllReduce with every accumulation.
Its five finalists and the recommended method then run with five new seeds. `optimizer=` fixes the optimizer of both.
Regret is the recommended method's time to the target over the best time. Both races train the same small model.
"""

import argparse
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from statistics import fmean

from configuring import options_of

from distsgd.runner.commands.plan import cluster_overrides, cost_overrides
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.launchers import local
from distsgd.runner.planning.plan import ACCUMULATION
from distsgd.runner.racing.candidates import BY_SPEED, MOMENTUM, PERIOD, Candidate
from distsgd.runner.racing.race import Final, Limits, Race
from distsgd.runner.racing.task import composed, make_task
from distsgd.runner.racing.track import Track
from distsgd.runner.schema import Config

A_WEEK_S = 7 * 86400


class WideRace(Race):
    seeds, semifinalists, finalists = range(4, 9), 12, 5
    recommended: Candidate

    def _starters(self) -> list[Candidate]:
        starters = []
        for name in options_of("algorithm"):
            config = Config(composed([*self.task.raced, f"algorithm={name}"]))
            if getattr(make_algorithm(config), "is_composite", False):
                continue
            grid: dict[str, Sequence[object]] = (
                {"compression": options_of("compression")} if name == "allreduce" else {}
            )
            if key := next((key for key in ("period", "tau", "T") if key in config.algorithm), None):
                grid = {f"algorithm.{key}": (4, 16, 64), "compression": ("none", "int4")}
            if config.algorithm.get("outer_momentum", 0) > 0.5:
                grid[MOMENTUM] = (0.5, config.algorithm["outer_momentum"])
            if self.task.is_uneven and "by_speed" in config.algorithm.get("base", {}):
                grid[BY_SPEED] = (False, True)
            method = replace(self.alone, method=name)
            starters += [method.but(dict(zip(grid, values, strict=True))) for values in product(*grid.values())]
        accumulating = replace(self.alone, method=ACCUMULATION)
        parts = [2**power for power in range(1, self.longest_interval.bit_length())]
        starters += [accumulating.but({PERIOD: each}).times_lr(factor) for each in parts for factor in (1, 2, 4)]
        return [*super()._starters(), *filter(self._admits, starters)]

    def _final(self, finalists: Sequence[Candidate]) -> Final:
        return super()._final([*dict.fromkeys([*finalists[: self.finalists], self.recommended, self.alone])])

    def _with_lower_rates(self, final: Final) -> Final:
        return final | super()._with_lower_rates(final)  # the recommended method is judged with its own rate


def track_for(typed: list[str], bandwidth: str) -> Track:
    local.warm_up()
    words = cluster_overrides(typed, 4, bandwidth, None)
    return Track(make_task([*words, *cost_overrides(words, "30M", 0.1)]), A_WEEK_S)


def row(typed: list[str], bandwidth: str, steps: int) -> list[object]:
    from distsgd.runner.racing.answer import Answer  # every run imports this script, and matplotlib takes a second

    track = track_for(typed, bandwidth)
    race, wide = Race(track, steps, Limits()), WideRace(track, steps, Limits())
    wide.recommended = Answer(race, race.run()).winner
    seconds = {each: fmean(times) for each, times in Answer(wide, wide.run()).seconds.items()}
    best, own_s = min(seconds, key=seconds.__getitem__), seconds[wide.recommended]
    ratios = f"{own_s / seconds[best]:.2f}", f"{seconds[wide.alone] / own_s:.2f}"
    return [wide.recommended.title, best.title, len({heat.candidate for heat in track.results}), *ratios]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("settings", nargs="+", metavar="KEY=VALUE")
    parser.add_argument("--steps", type=int, default=256)
    parser.add_argument("--bandwidth", nargs="+", default=["10G", "1G", "100M"])
    parser.add_argument("--slow", nargs="*", default=["1G"], help="the bandwidths to repeat with one slow machine")
    arguments = parser.parse_args()
    settings = [*product([[]], arguments.bandwidth), *product([["cluster.compute.slow={3:2.0}"]], arguments.slow)]
    print(*arguments.settings, end="\n\n")
    print("| links | slow machine | recommended | best | candidates | regret | speed-up over one machine |")
    print("|---|---|---|---|--:|--:|--:|")
    for slow, bandwidth in settings:
        cells = [bandwidth, "half speed" if slow else "no", *row(arguments.settings + slow, bandwidth, arguments.steps)]
        print(f"| {' | '.join(map(str, cells))} |", flush=True)


if __name__ == "__main__":
    main()
