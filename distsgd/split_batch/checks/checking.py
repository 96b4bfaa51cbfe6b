"""Decides whether an added machine computes what the first one does. All members get the same answers.

In a checking step, the first machine computes all samples, and the others repeat its first pass.
"""

import math
import statistics
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from distsgd.split_batch.checks.probes import Probe

FINE = 0.01  # of the gradient's length, in float32 on a CPU. The loss gets a quarter of each tolerance
COARSE = 0.1  # bf16 changed the gradient of a small Llama by 0.005, and wrong labels on 1 % of its tokens by 0.22
SMALLEST_LOSS = 1e-4  # below it, rounding decides
FEWEST_ATTEMPTS = 2  # before a machine is refused, if nothing but its script or data can explain the difference
MOST_ATTEMPTS = 6
LEAST_ERRORS = 8.0  # the standard errors by which a noisy script must differ. Chance does that once in 2,000 times
FIRST_PAUSE = 50  # steps until the members are checked again. Later pauses are ten times as long
LONGEST_PAUSE = 500
OTHER_RESULT = (
    "computes something else than the first machine: on the same samples, its loss is {:.4g} instead of {:.4g}{}"
)
REMEDY = "give all machines the same script, data and labels. If they differ on purpose, pass --set check=false to all"


@dataclass
class Checks:
    """The state of the checks. Checkpoints store it."""

    doubts: dict[str, list[list[float]]] = field(default_factory=dict)  # by rank: two log ratios for each attempt
    is_running: bool = False  # the last deal was that of a checking step
    due_at: int = 0  # the step
    pause: int = FIRST_PAUSE
    trusted: list[int] = field(default_factory=list)  # the ranks whose gradients have counted since they joined
    was_too_late: bool = False  # one of those was refused
    spared: list[int] = field(default_factory=list)  # until the first pause has passed: those that f0c11475 has stopped

    def follow(self, added: Collection[int], new: Collection[int], step: int) -> None:
        """Note the members beside the first. Those that are `new` are in doubt, and from time to time all are."""
        if self.spared:
            new = [rank for rank in new if rank not in self.spared]
            self.due_at = step + self.pause
            self.spared = []
        passed = {rank for rank in added if rank in self.trusted or str(rank) not in self.doubts}
        self.trusted = sorted(passed - {*new})
        if added and not new and step >= self.due_at:
            new = added
            self.pause = min(10 * self.pause, LONGEST_PAUSE)
        if new:
            self.due_at = step + self.pause
        kept = {key: each for key, each in self.doubts.items() if int(key) in added}
        self.doubts = kept | {str(rank): [] for rank in new}

    def judge(self, probes: Mapping[int, Probe], only: int | None = None) -> dict[int, str]:
        """Return why each machine is refused, by rank. One that cannot be checked is trusted in the end."""
        first = probes[min(probes)]
        reasons = {}
        for key, attempts in [each for each in self.doubts.items() if only in (None, int(each[0]))]:
            probe = probes.get(int(key), Probe())
            attempts.append(_log_ratios(probe, first))
            if _agree(probe, first):
                del self.doubts[key]
            elif _differ(attempts, probe, first):
                reasons[int(key)] = _describe(probe, first)
            elif len(attempts) >= MOST_ATTEMPTS:
                del self.doubts[key]
        self.was_too_late |= not reasons.keys().isdisjoint(self.trusted)
        return reasons


def are_near(values: Sequence[float], others: Sequence[float], tolerance: float) -> bool:
    return _distance(values, others) <= tolerance


def _distance(values: Sequence[float], others: Sequence[float]) -> float:
    """It is relative to the longer vector."""
    return math.dist(values, others) / (max(math.hypot(*values), math.hypot(*others)) or 1)


def _tolerance(probe: Probe, first: Probe) -> float:
    return COARSE if probe.is_coarse or first.is_coarse else FINE


def _agree(probe: Probe, first: Probe) -> bool:
    tolerance = _tolerance(probe, first)
    is_tiny = abs(probe.loss) < SMALLEST_LOSS > abs(first.loss)
    has_same_loss = math.isclose(probe.loss, first.loss, rel_tol=tolerance / 4, abs_tol=SMALLEST_LOSS)
    return has_same_loss and (is_tiny or are_near(probe.gradient, first.gradient, tolerance))


def _log_ratios(probe: Probe, first: Probe) -> list[float]:
    """Return those of the losses and of the gradients' lengths, or nothing if either machine has no result."""
    if not all(map(math.isfinite, [*probe.row, *first.row])):
        return []
    pairs = (abs(probe.loss), abs(first.loss)), (math.hypot(*probe.gradient), math.hypot(*first.gradient))
    return [math.log((own + 1e-30) / (other + 1e-30)) for own, other in pairs]


def _differ(attempts: list[list[float]], probe: Probe, first: Probe) -> bool:
    """If the machines may have drawn other noise, only a difference in one direction counts."""
    ratios = [each for each in attempts if each]
    tolerance = _tolerance(probe, first)
    if not attempts[-1]:
        return False
    if not (probe.is_noisy or first.is_noisy) and probe.setup == first.setup:
        return len(ratios) >= (FEWEST_ATTEMPTS if tolerance == FINE else MOST_ATTEMPTS)
    if len(ratios) < MOST_ATTEMPTS:
        return False
    columns = [*zip(*ratios, strict=True)]
    errors = [statistics.stdev(each) / math.sqrt(len(each)) for each in columns]
    means = [abs(statistics.fmean(each)) for each in columns]
    return any(mean > max(COARSE, LEAST_ERRORS * error) for mean, error in zip(means, errors, strict=True))


def _describe(probe: Probe, first: Probe) -> str:
    distance = _distance(probe.gradient, first.gradient)
    return OTHER_RESULT.format(probe.loss, first.loss, f", and its gradient differs by {distance:.0%}" * (distance > 0))
