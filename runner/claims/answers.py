"""Verdicts, and the statistics behind them."""

import math
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import wraps
from typing import Any, Literal

lazy from scipy.special import stdtrit

from distsgd.runner.claims.assumptions import COSTS
from distsgd.runner.claims.evidence import SEEDS, Evidence, Values
from distsgd.runner.claims.systems import LABELS

Verdict = Literal["holds", "does not hold", "undecided", "not run"]
Combine = Callable[[Iterable[Verdict]], Verdict]
CONFIDENCE = 0.95
ACROSS = "the confidence interval includes the threshold; more seeds would decide it"
BETWEEN = "the times are too close; more seeds and more frequent evaluations would decide it"


@dataclass(frozen=True)
class Effect:
    """A measured range, such as a confidence interval, with the words around it."""

    words: str  # {} stands for the range
    low: float
    high: float
    digits: int = 2

    @classmethod
    def of(cls, words: str, values: Values, scale: float = 1.0, digits: int = 2) -> Effect:
        """Take the 95 % interval of the mean over seeds."""
        return cls(words, *interval(values.times(scale).of.values()), digits)

    def __str__(self) -> str:
        ends = dict.fromkeys(f"{end:z,.{self.digits}f}" for end in (self.low, self.high))
        return self.words.format(" to ".join(ends))


@dataclass(frozen=True)
class Answer:
    """The result for one part of a claim, under one assumption about the cluster."""

    verdict: Verdict
    numbers: str
    n: int  # the smallest number of seeds among the compared settings
    part: str = ""
    assumption: str = ""
    why: str = ACROSS  # the reason if it is undecided
    beside: bool = False  # shown for information, and not counted in the verdict
    cost: str = ""  # one of COSTS, if the answer depends on it
    system: str = ""  # the paper's or today's, if the answer is about one of them
    effects: tuple[Effect, ...] = ()  # the numbers that decide the verdict

    def as_json(self) -> dict[str, Any]:
        return asdict(self) | {"why": self.why if self.verdict == "undecided" else ""}

    @property
    def about(self) -> str:
        cost = self.cost and f"at {COSTS[self.cost]}"
        words = "not counted" if self.beside else "", LABELS.get(self.system), cost, self.part, self.assumption
        return "; ".join(filter(None, words))


def positive(margins: Iterable[float]) -> Verdict:
    """Test whether the mean margin over seeds is above 0, with Student's t interval."""
    low, high = interval(margins)
    return "holds" if low > 0 else "does not hold" if high <= 0 else "undecided"


def interval(values: Iterable[float]) -> tuple[float, float]:
    """Return the ends of Student's t interval for the mean, or the range of the values if they are too few."""
    found = [*values]
    if len(found) < SEEDS:
        return min(found), max(found)
    mean, spread = statistics.fmean(found), statistics.stdev(found)
    half = half_width(spread, len(found)) if spread > 1e-12 * abs(mean) else 0.0
    return mean - half, mean + half


def half_width(spread: float, n: int) -> float:
    """Return half the width of Student's t interval for the mean of n values with this standard deviation."""
    return _quantile(n - 1) * spread / math.sqrt(n)


def every(verdicts: Iterable[Verdict]) -> Verdict:
    """Combine conditions that must all hold."""
    found = {*verdicts}
    return next((each for each in ("does not hold", "undecided") if each in found), "holds")


def either(verdicts: Iterable[Verdict]) -> Verdict:
    """Combine conditions of which one is enough."""
    found = {*verdicts}
    return next((each for each in ("holds", "undecided") if each in found), "does not hold")


def _quantile(freedom: float) -> float:
    return float(stdtrit(freedom, (1 + CONFIDENCE) / 2))


def difference(a: Values, b: Values) -> tuple[float, float, float]:
    """Return mean(a) - mean(b) and the ends of its confidence interval, by Welch's t.

    Simulated times often have no variance, which makes scipy's own test warn about lost precision.
    """
    gap = a.mean - b.mean
    errors = [statistics.variance(side.of.values()) / len(side.of) for side in (a, b)]
    if sum(errors) < (1e-12 * max(abs(a.mean), abs(b.mean))) ** 2:
        return gap, gap, gap
    freedom = sum(errors) ** 2 / sum(error**2 / (len(side.of) - 1) for error, side in zip(errors, (a, b), strict=True))
    half = _quantile(freedom) * math.sqrt(sum(errors))
    return gap, gap - half, gap + half


def at_most(low: float, high: float, limit: float) -> Verdict:
    """Test whether a value with this confidence interval is at most `limit`."""
    if high <= limit:
        return "holds"
    return "does not hold" if low > limit else "undecided"


def smaller(a: Values, b: Values) -> Verdict:
    """Test whether `a` reaches a target sooner than `b` on average, wherever between two evaluations that happened.

    If a run never reached the target, there is no mean. Then a verdict needs all runs of one setting to be faster than
    all runs of the other. With four seeds each, that also suffices otherwise: it is an exact rank test, which one very
    slow run cannot blur.
    """
    has_means = a.finite and b.finite
    if not has_means or 2 / math.comb(len(a.of) + len(b.of), len(a.of)) < 1 - CONFIDENCE:
        if max(a.of.values()) < min(b.earliest.of.values()):
            return "holds"
        if max(b.of.values()) < min(a.earliest.of.values()):
            return "does not hold"
    if not has_means:
        return "undecided"
    if at_most(*difference(a, b.earliest)[1:], 0.0) == "holds":
        return "holds"
    return "does not hold" if at_most(*difference(a.earliest, b)[1:], 0.0) == "does not hold" else "undecided"


def listed(values: Mapping[str, Values], form: str, scale: float = 1.0, unit: str = "") -> str:
    return ", ".join(f"{name} {each.text(form, scale, unit)}" for name, each in values.items())


def longer(factors: Mapping[str, Values]) -> str:
    return listed(factors, ".2f", unit="times as long")


def overall(answers: Sequence[Answer], combine: Combine = every) -> Verdict:
    """Return the verdict on a whole claim.

    The parts are combined separately under each assumption, and then all assumptions must agree. An assumption under
    which only some parts were checked cannot make the claim hold.
    """
    answers = [answer for answer in answers if not answer.beside]
    assumptions = {answer.assumption for answer in answers if answer.assumption} or {""}
    cases = [[answer.verdict for answer in answers if answer.assumption in ("", each)] for each in assumptions]
    most = max(map(len, cases))
    found = {verdict for parts in cases if (verdict := combine(parts)) != "holds" or len(parts) == most}
    return found.pop() if len(found) == 1 else "undecided"


def by_cost(answers: Sequence[Answer], combine: Combine = every) -> dict[str, Verdict]:
    """Return the verdict under each cost. An answer without a cost counts under all."""
    return {
        cost: overall([answer for answer in answers if answer.cost in ("", cost)], combine)
        for cost in dict.fromkeys(answer.cost for answer in answers if answer.cost)
    }


def under_each_cost(check: Callable[..., Iterable[Answer]]) -> Callable[..., list[Answer]]:
    """Repeat a check under each of COSTS, unless it is given the cases of a system, which name their own cost.

    An answer without an assumption is not about time, so it is listed once.
    """

    @wraps(check)
    def repeated(evidence: Evidence, *cases: Any, **more: Any) -> list[Answer]:
        if cases or more:
            return list(check(evidence, *cases, **more))
        answers = ((cost, answer) for cost in COSTS for answer in check(evidence.under(cost)))
        return [*dict.fromkeys(replace(answer, cost=cost) if answer.assumption else answer for cost, answer in answers)]

    return repeated
