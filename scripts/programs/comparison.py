"""Judges a run under `distsgd join` by the run with DDP, or one under `start` by the run alone. It reads no files."""

import math
import re
from collections import Counter
from dataclasses import dataclass
from itertools import pairwise

from programs.records import Machine, Step

LR_TOLERANCE = 0.001  # of the highest rate
NEW_SHARE = 0.6  # of the samples read; a kill and a return each repeat up to two rounds
MOST_READ = 1.3  # times the samples alone. A kill repeats a step, and loaders read ahead
ROUNDING = 0.01  # Adam turns a gradient that should be 0 into a step of full size
SAME_SIZE = 1.4  # the largest factor between two numbers; a sum over half of the samples is off by 2
MOST = 2 / 3  # of a name's numbers. Single ones can be far off, such as the accuracy of one batch
STEP_IN_NAME = re.compile(r"(?:checkpoint|steps?)[-_=](\d+)")


@dataclass(frozen=True, slots=True)
class Finding:
    """One cell of the table."""

    is_right: bool
    text: str
    helps: bool = True  # False if one machine does all the work, and distsgd says why


def check_ddp(ddp: Machine, *, ends_equal: bool = True) -> Finding:
    weights = [life.weights for life in ddp.lives]
    if len(weights) != 2 or None in weights or (ends_equal and weights[0] != weights[1]):
        return Finding(False, "not two processes with one model")
    return Finding(True, str(len(ddp.lives[0].steps)))


def compare(
    ddp: Machine, survivor: Machine, killed: Machine, *, stops_early: bool = False, is_like_ddp: bool = True
) -> dict[str, Finding]:
    if (len(survivor.lives), len(killed.lives)) != (1, 2):
        text = f"the machines trained in {len(survivor.lives)} and {len(killed.lives)} starts, not in 1 and 2"
        return {"steps with join": Finding(False, text)}
    comparison = Comparison(ddp, survivor, killed, stops_early, is_like_ddp)
    return {
        "steps with join": comparison.step_counts(),
        "learning rates": comparison.learning_rates(),
        "samples": comparison.samples(),
        "random numbers": comparison.noise(),
        "final weights": comparison.weights(),
        "saved files": comparison.files(),
    }


def compare_split(alone: Machine, survivor: Machine, killed: Machine, *, stops_early: bool) -> dict[str, Finding]:
    if (len(survivor.lives), len(killed.lives)) != (1, 2):
        return {"steps with start": compare(alone, survivor, killed)["steps with join"]}
    comparison = Comparison(alone, survivor, killed, stops_early, is_like_ddp=True)
    comparison.alike = "as alone"
    return {
        "steps with start": comparison.step_counts(),
        "learning rates": comparison.learning_rates(),
        "samples": comparison.split_samples(),
        "final weights": comparison.weights(),
        "difference from alone": comparison.difference(),
        "saved files": comparison.files(),
        "printed and logged": comparison.printed(),
    }


class Comparison:
    """The three records, lined up. The killed machine's second life must end at the survivor's last step."""

    def __init__(self, ddp: Machine, survivor: Machine, killed: Machine, stops_early: bool, is_like_ddp: bool) -> None:
        self.ddp = ddp
        self.survivor = survivor
        self.killed = killed
        self.stops_early = stops_early
        self.reference = ddp if is_like_ddp else survivor
        self.alike = "as DDP" if is_like_ddp else "alike on both"
        self.expected = self.reference.lives[0].steps
        self.steps = survivor.lives[0].steps
        self.before = killed.lives[0].steps
        self.after = killed.lives[1].steps
        self.returned_at = len(self.steps) - len(self.after)
        self.pairs = [*zip(self.steps, self.before, strict=False)]
        self.pairs += zip(reversed(self.steps), reversed(self.after), strict=False)

    def step_counts(self) -> Finding:
        is_complete = self.stops_early or len(self.steps) == len(self.expected)
        text = f"{len(self.steps)}, and {len(self.before)} + {len(self.after)}"
        return Finding(is_complete and self.returned_at >= len(self.before), text)

    def learning_rates(self) -> Finding:
        tolerance = LR_TOLERANCE * max(step.lr for step in self.expected)
        for number, (ours, theirs) in enumerate(zip(self.steps, self.expected, strict=False), 1):
            if abs(ours.lr - theirs.lr) > tolerance:
                return Finding(False, f"{ours.lr:.3g} at step {number}, instead of {theirs.lr:.3g}")
        if count := sum(abs(one.lr - other.lr) > tolerance for one, other in self.pairs):
            return Finding(False, f"the machines differ in {count} steps")
        return Finding(True, self.alike)

    def samples(self) -> Finding:
        if not _samples(self.ddp.lives[0].steps):
            return self._drawn_samples()
        same = sum(bool(one.samples) and one.samples == other.samples for one, other in self.pairs)
        if same > 1:  # one may have been read ahead of a return
            return Finding(False, f"the same batch in {same} steps")
        for end in range(1, len(self.before)):
            if self._is_past_first_epoch(end + 1):
                break
            if _shared(self.steps[:end], self.before[:end]):
                return Finding(False, f"both machines have used a sample by step {end}")
        read = _samples(self.steps + self.before + self.after)
        ours = len({*read})
        theirs = len({sample for life in self.ddp.lives for sample in _samples(life.steps)})
        return Finding(ours > 0 and ours >= min(theirs, NEW_SHARE * len(read)), f"{ours:,} of {theirs:,}")

    def _is_past_first_epoch(self, steps: int) -> bool:
        """Without DDP, `ddp` is the run alone, whose epochs have twice as many steps."""
        first, *others = (each.steps for each in self.ddp.lives)
        return bool(_shared(first[:steps], others[0][:steps] if others else first[steps : 2 * steps]))

    def _drawn_samples(self) -> Finding:
        return Finding(self._draws and self.noise().is_right, "drawn at random")

    def split_samples(self) -> Finding:
        """Each must be read as often as alone. Random numbers may change the order, and so a last partial epoch."""
        if not _samples(self.expected):
            return self._drawn_samples()
        expected = Counter(_samples(self.expected[: len(self.steps) - 1]))
        no_help = self.survivor.output.no_help
        second = [] if no_help else _samples(self.before + self.after)  # an idle machine reads only stand-ins
        read = Counter(_samples(self.steps) + second)
        whole_epochs = min(expected.values())
        lacking = sum(read[each] < (whole_epochs if self._draws else count) for each, count in expected.items())
        is_right = not lacking and expected.total() <= read.total() < MOST_READ * expected.total()
        text = f"{lacking or 'none'} left out"
        if no_help:
            return Finding(is_right, f"{text}, all on machine 0, because {no_help}", helps=False)
        return Finding(is_right and bool(second), f"{text}, {len(second) / read.total():.0%} on machine 1")

    def difference(self) -> Finding:
        """Compare some of the final weights, relative to their change since the first step."""
        alone = self.reference.lives[0]
        if self._draws or len(self.steps) != len(self.expected):
            return Finding(True, "other random numbers" if self._draws else "stops at another step")
        found = math.dist(self.survivor.lives[0].change, alone.change) / math.hypot(*alone.change)
        return Finding(found < ROUNDING, f"{found:.0e}")

    def printed(self) -> Finding:
        """Compare the first machine's losses and scores with those alone. Any other size needs distsgd's word."""
        ours = self.survivor.output
        alone = self.reference.output.numbers
        if missing := alone.keys() - ours.numbers.keys():
            return Finding(False, f"missing: {_listed(sorted(missing))}")
        pairs = {name: [*zip(ours.numbers[name], values, strict=False)] for name, values in alone.items()}
        short = [name for name in alone if len(pairs[name]) < len(alone[name]) and not self.stops_early]
        if short:
            return Finding(False, f"too few: {_listed(short)}")
        unequal = [name for name in alone if not all(_is_close(*pair, 1 + ROUNDING) for pair in pairs[name])]
        if not unequal:
            return Finding(True, f"{sum(map(len, pairs.values()))} as alone" if alone else "none")
        other_size = [name for name in unequal if _has_other_size(pairs[name])]
        if self._draws and not other_size:
            return Finding(True, f"{sum(map(len, pairs.values()))} of the same size")
        text = f"another size: {_listed(other_size)}" if other_size else f"other values: {_listed(unequal)}"
        if ours.partial:
            return Finding(True, f"{text}. Named as partial: {ours.partial}")
        return Finding(True, f"{text}. Not exact, because {ours.inexact}") if ours.inexact else Finding(False, text)

    @property
    def _draws(self) -> bool:
        """A loader draws only once in each epoch."""
        return sum(one.noise != following.noise for one, following in pairwise(self.expected)) >= len(self.expected) / 2

    def noise(self) -> Finding:
        if not self._draws:
            return Finding(True, "none drawn")
        if same := {step.noise for step in self.steps} & {step.noise for step in self.before + self.after}:
            return Finding(False, f"the same in {len(same)} steps")
        return Finding(True, "their own")

    def weights(self) -> Finding:
        weights = {self.survivor.lives[-1].weights, self.killed.lives[-1].weights}
        if None in weights:
            return Finding(False, "missing or not finite")
        return Finding(True, "equal") if len(weights) == 1 else Finding(False, "differ")

    def files(self) -> Finding:
        """The killed machine may lack the checkpoints of its absence, or say that it withholds them.

        It may keep those of its first life.
        """
        expected = self.reference.files.keys()
        first = self.survivor.files
        second = self.killed.files
        missed = {name for name in expected if _step_of(name) in range(len(self.before), self.returned_at + 1)}
        withheld = tuple(f"/{each}" for each in self.killed.output.withheld.split(", ") if each)
        missed |= {name for name in expected if f"/{name}".endswith(withheld)}
        old = {name for name in second if _step_of(name) in range(len(self.before))}
        models = {name for name in first.keys() & second.keys() if first[name] is not None}
        problems = {
            "unequal": {name for name in models if first[name] != second[name]},
            "missing on machine 0": expected - first.keys(),
            "missing on machine 1": expected - second.keys() - missed,
            "too many": (first.keys() | (second.keys() - old)) - expected,
        }
        if texts := [f"{len(names)} {what} (`{max(names)}`)" for what, names in problems.items() if names]:
            return Finding(False, "; ".join(texts))
        return Finding(True, f"{self.alike}, {len(models)} with equal tensors" if expected else "none")


def _is_close(ours: float, alone: float, factor: float) -> bool:
    return math.isclose(ours, alone, rel_tol=1 - 1 / factor) or (math.isnan(ours) and math.isnan(alone))


def _has_other_size(pairs: list[tuple[float, float]]) -> bool:
    """Return whether most numbers are too small, or most are too large. Zeros on both sides say nothing."""
    telling = [pair for pair in pairs if any(pair)]
    sides = Counter(ours < alone for ours, alone in telling if not _is_close(ours, alone, SAME_SIZE))
    return max(sides.values(), default=0) > MOST * len(telling)


def _listed(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")


def _samples(steps: list[Step]) -> list[int]:
    return [sample for step in steps for sample in step.samples]


def _shared(one: list[Step], other: list[Step]) -> set[int]:
    return {*_samples(one)} & {*_samples(other)}


def _step_of(name: str) -> int | None:
    found = STEP_IN_NAME.search(name)
    return int(found[1]) if found else None
