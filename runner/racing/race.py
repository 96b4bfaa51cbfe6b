"""The rounds of a race: tune one machine, drop the slower candidates twice, and time the rest with new seeds.

Baseline  If its held-out loss stops falling, the target comes from a shorter run. All methods use its optimizer, so
          none wins by having a better one. Only a method from --methods that needs its own optimizer keeps it.
Round 1   The candidates train for a quarter of the baseline's steps. Each accumulated gradient counts as a step.
          The bandwidth sets their periods and compression.
Round 2   The best six train twice as long. The best three also try other rates, periods, outer momenta and densities.
Round 3   A method that misses the target with a higher rate than the baseline's runs again with half of it. The time
          to the target is interpolated between a run that misses it and one twice as long that reaches it.

This is successive halving. A library would not shorten it, because a longer run here is a new run with its own
schedule, and the run folders already remember everything.

No decision depends on the clock. So a race that ran out of time makes the same decisions when it is repeated, finds
their runs finished, and goes on from there.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import chain, takewhile, zip_longest

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.racing import ladder
from distsgd.runner.racing.candidates import ALONE, PERIOD, SHORTEST, Candidate, field, power_of_two, variations
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.track import Heat, OutOfTimeError, Track

TOO_SLOW, TOO_LARGE = "take longer per sample than one machine", "send more than --gigabytes"
TOO_BIG = "need more than --gpu-memory"
Final = dict[Candidate, list[Point | None]]  # where each reaches the target, by seed


@dataclass(frozen=True)
class Limits:
    target: float | None = None  # a loss of the raced model
    seconds: float | None = None  # of the real run
    steps: int | None = None  # of the real run
    bytes_sent: float | None = None  # per machine, in the real run

    def real_steps(self, point: Point) -> float:
        """Return the length of the real run, for a method that reaches the target at this point."""
        return self.seconds * point.steps / point.seconds if self.seconds else self.steps or point.steps

    def allow(self, point: Point) -> bool:
        return self.bytes_sent is None or self.real_steps(point) * point.bytes_sent / point.steps <= self.bytes_sent


class Race:
    """`length` is the number of steps in the second round. One machine sets the target with twice as many."""

    seeds: Sequence[int] = (1, 2, 3)  # of the final; seed 0 chooses the finalists
    semifinalists, finalists = 6, 3

    def __init__(self, track: Track, length: int, limits: Limits, methods: Sequence[str] = ()) -> None:
        self.track, self.task, self.limits, self.methods = track, track.task, limits, methods
        given = limits.seconds / self.task.gradient_s if limits.seconds else limits.steps
        self.real_steps = given or self.task.real.steps
        self.length = min(length, max(4 * ladder.SHORTEST, power_of_two(given or length)))
        self.is_finished = False
        self.timed: Final = {}  # the final, as far as its seeds are complete
        self.stage, self.target = "tuning one machine", math.nan
        self.reference: list[Point] = []  # one machine's runs
        self.dropped: dict[Candidate, str] = {}
        self.untried: set[str] = set()  # methods for which there was no time
        self.alone = Candidate(ALONE, "", 0)
        self.allreduce = replace(self.alone, method="allreduce")

    def run(self) -> Final:
        """Return the final. If the time ends, return what is known by then, which may be nothing."""
        try:
            final = self._rounds()
        except OutOfTimeError:
            self.untried -= {heat.candidate.method for heat in self.track.results}
            return self.timed or self._standings()
        self.is_finished = True
        return final

    def _standings(self) -> Final:
        """Estimate the leaders' times to the target from their longest runs."""
        if not (leaders := [each for each, _ in self.leaders()]):
            return {}
        self.allreduce = next((each for each in leaders if each.title == "allreduce"), self.allreduce)
        alone = ladder.at_loss(self.reference, self.target)
        standings: Final = {self.alone: [alone]}
        for each in (*leaders[: self.finalists], self.allreduce):
            standings[each] = [None]
            if speedup := self.speedup(last := self.points(each)[-1]):
                factor = alone.seconds / speedup / last.seconds
                standings[each] = [
                    Point(factor * last.steps, factor * last.seconds, factor * last.bytes_sent, self.target)
                ]
        return standings

    def _rounds(self) -> Final:
        self._tune_one_machine()
        self._set_target()
        self.stage = "round 1 of 3"
        plain = [replace(self.alone, method="allreduce").times_lr(factor) for factor in (1, 2)]
        self.allreduce = [*self._round(plain, self.length // 2), *plain][0]
        starters = self._starters()
        self.untried = {each.method for each in starters}
        best = self._round(starters, self.length // 2)
        self.stage, self.untried = "round 2 of 3", set()
        best = self._round(_one_of_each(best)[: self.semifinalists], self.length) or _one_of_each(best)
        for count in (self.finalists, 1):  # the leader gets a second change
            changed = zip_longest(*(variations(each, self.longest_interval) for each in _one_of_each(best)[:count]))
            more = [each for each in chain(*changed) if each is not None and self._admits(each)]
            best = self._round([*best, *more], self.length) or best
        finalists = _one_of_each(best)[: self.finalists]
        self.allreduce = next((each for each in finalists if each.title == "allreduce"), self.allreduce)
        return self._with_lower_rates(self._final([*dict.fromkeys([*finalists, self.allreduce, self.alone])]))

    @property
    def progress(self) -> str:
        when = "in" if self.reference else "while"
        return f"The time ended {when} {self.stage}. Repeat the command to continue."

    def points(self, candidate: Candidate, seed: int = 0) -> list[Point]:
        results = self.track.results.copy()  # other threads add to it
        return sorted(point for heat, point in results.items() if (heat.candidate, heat.seed) == (candidate, seed))

    def speedup(self, point: Point) -> float:
        """Return how many times longer one machine needs for this run's loss."""
        return ladder.at_loss(self.reference, point.loss).seconds / point.seconds if point.loss < math.inf else 0.0

    def leaders(self) -> list[tuple[Candidate, float]]:
        """Return the best candidate of each kind so far, with its speed-up. The longest runs count first."""
        results = self.track.results.copy().items() if self.reference else ()
        heats = [(heat.steps, self.speedup(point), heat.candidate) for heat, point in results if heat.seed == 0]
        heats.sort(key=lambda each: each[:2])
        speedups = {candidate: speedup for _, speedup, candidate in heats}
        return [
            (each, speedups[each]) for each in _one_of_each(heat[2] for heat in heats[::-1]) if each.method != ALONE
        ]

    @property
    def longest_interval(self) -> int:
        return max(SHORTEST, self.length // 4)

    def _tune_one_machine(self) -> None:
        """Double or halve each optimizer's learning rate until the loss stops falling."""
        optimizers = self.task.optimizers()
        self.dropped |= {each: TOO_BIG for each in optimizers if not self.track.fits(each)}
        fresh = [each.times_lr(factor) for each in optimizers if each not in self.dropped for factor in (2, 4)]
        losses: dict[Candidate, float] = {}
        while fresh and len(losses) < 20:
            losses |= zip(
                fresh,
                (point.loss for point in self._needed([Heat(each, 2 * self.length) for each in fresh])),
                strict=True,
            )
            ranked = sorted(losses, key=lambda each: (losses[each], each.lr))
            best = {each.optimizer: each for each in reversed(ranked)}.values()
            fresh = [new for each in best for new in (each.times_lr(2), each.times_lr(0.5)) if new not in losses]
        self.alone = ranked[0]

    def _set_target(self) -> None:
        lengths = (self.length * 2**power // 4 for power in (4, 3, 2, 1, 0))
        reference = ladder.improving(points := self._needed([Heat(self.alone, steps) for steps in lengths]))
        if len(reference) < 3:
            problem = self.track.problems.get(self.alone, "its held-out loss does not fall with longer training")
            raise ConfigError("one machine", ..., problem, "check the data; if there is little, try --race-steps 64")
        self.reference, self.target = reference, self.limits.target or ladder.target_of(points)
        low, high = reference[-1].loss, reference[0].loss
        problem = f"the raced model's loss goes from {high:.3f} to {low:.3f} on one machine"
        remedy = "choose a loss in between; more --minutes reach lower ones"
        require(low <= self.target <= high, "--target", f"{self.target:g}", problem, remedy)
        needed = power_of_two(ladder.at_loss(reference, self.target).steps / 2)
        self.length = min(self.length, max(2 * ladder.SHORTEST, needed))

    def _starters(self) -> list[Candidate]:
        starters = field(
            self.alone, self.task.sync_steps, self.longest_interval, self.task.is_uneven, self.task.most_parts
        )
        if self.methods:
            own = [
                self.task.entrant(name, self.alone) for name in self.methods if all(name != x.method for x in starters)
            ]
            starters = [*own, *(each for each in starters if each.method in self.methods)]
        admitted = []
        for each in starters:  # the list grows if a longer interval might send few enough bytes
            if self._admits(each):
                admitted.append(each)
            elif self.dropped.get(each) == TOO_LARGE and 0 < 2 * (each.get(PERIOD) or 0) <= self.longest_interval:
                starters.append(each.every(2 * each.get(PERIOD)))
        return admitted

    def _admits(self, candidate: Candidate) -> bool:
        if candidate.parts > self.task.most_parts or (pace := self.track.pace(candidate)) is None:
            return False
        if not self.limits.allow(Point(*(self.length * value for value in pace))):
            self.dropped[candidate] = TOO_LARGE
        elif pace.seconds >= self.task.config.nodes * self.task.gradient_s:
            self.dropped[candidate] = TOO_SLOW
        elif not self.track.fits(candidate):
            self.dropped[candidate] = TOO_BIG
        return candidate not in self.dropped

    def _round(self, candidates: Sequence[Candidate], steps: int) -> list[Candidate]:
        """Run the candidates, and return those that did not diverge, fastest first."""
        heats = [Heat(each, steps) for each in candidates]
        speedups = dict(zip(candidates, map(self.speedup, self._needed(heats)), strict=True))
        return sorted(filter(speedups.get, speedups), key=speedups.__getitem__, reverse=True)

    def _final(self, finalists: Sequence[Candidate]) -> Final:
        final: Final = {each: [] for each in finalists}
        for seed in self.seeds:
            self.stage = f"round 3 of 3, seed {seed} of {len(self.seeds)}"
            for each, point in zip(finalists, self._reaching(finalists, seed), strict=True):
                final[each].append(point)
            self.timed = final
        return final

    def _with_lower_rates(self, final: Final) -> Final:
        """Halve the raised learning rate of finalists that missed the target. It may have suited just one seed."""
        self.stage, final = "round 3 of 3, with lower learning rates", dict(final)
        for each in [each for each, points in final.items() if not all(points) and each.lr > self.alone.lr]:
            lower = each.times_lr(0.5)
            points = [*takewhile(bool, (self._reaching([lower], seed)[0] for seed in self.seeds))]
            if len(points) == len(self.seeds):
                del final[each]
                final[lower] = points
                self.timed, self.allreduce = final, lower if each == self.allreduce else self.allreduce
        return final

    def _reaching(self, finalists: Sequence[Candidate], seed: int) -> list[Point | None]:
        while heats := [Heat(each, steps, seed) for each in finalists if (steps := self._next_length(each, seed))]:
            self._needed(heats)
        return [ladder.reaching(self.points(each, seed), self.target) for each in finalists]

    def _next_length(self, candidate: Candidate, seed: int) -> int | None:
        alone, points = ladder.at_loss(self.reference, self.target).steps, self.points(candidate, seed)
        known = ladder.improving(self.points(candidate))
        guess = known[-1].steps * alone / ladder.at_loss(self.reference, known[-1].loss).steps if known else alone / 2
        longest = power_of_two(alone) * (4 if candidate.method == ALONE else 2)
        first = min(longest, max(ladder.SHORTEST, candidate.parts, power_of_two(guess)))
        steps = ladder.next_length(points, self.target, first, longest)
        return steps if steps and steps >= candidate.parts else None

    def _needed(self, heats: Sequence[Heat]) -> list[Point]:
        self.track.run(heats)
        if not all(heat in self.track.results for heat in heats):
            raise OutOfTimeError
        return [self.track.results[heat] for heat in heats]


def _one_of_each(ranked: Iterable[Candidate]) -> list[Candidate]:
    """Keep the first candidate of each kind."""
    firsts: dict[str, Candidate] = {}
    for each in ranked:
        firsts.setdefault(each.kind, each)
    return [*firsts.values()]
