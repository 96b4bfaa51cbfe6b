"""How well a point of a search did: the criteria of `tuning.by`, and the order of their outcomes."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

from distsgd.runner.errors import require
from distsgd.runner.runs.metrics import direction_of, metric_of, score_key
from distsgd.runner.runs.run import Run, read_evaluations

Point = tuple[float, ...]  # a value for each key that is tuned
COST_KEYS = {"steps": "step", "time": "time_s"}  # the criteria that need a target, and their keys in an evaluation
LEARNS_BELOW = 0.97  # of the loss of a uniform guess


@dataclass(frozen=True)
class Outcome:
    """The result of one point. A lower `cost` is better, and `loss` decides between equal costs."""

    cost: float  # infinite after divergence, or if the target was not reached
    loss: float
    has_learnt: bool = True
    broke_off: bool = False  # it diverged, or stopped for lack of progress

    @property
    def is_useful(self) -> bool:
        return self.has_learnt and self.cost < math.inf

    @property
    def has_diverged(self) -> bool:
        return self.loss == math.inf


DIVERGED = Outcome(math.inf, math.inf, has_learnt=False, broke_off=True)


def best_of[T: (float, Point)](outcomes: Mapping[T, Outcome]) -> T:
    """Return the best rate or point. The smaller one wins a tie."""
    return ranked(outcomes)[0]


def ranked[T: (float, Point)](outcomes: Mapping[T, Outcome]) -> list[T]:
    return sorted(outcomes, key=lambda each: (outcomes[each].cost, outcomes[each].loss, each))


def mean_of(outcomes: Sequence[Outcome]) -> Outcome:
    """Combine the seeds of one point. One that diverges spoils the point."""
    return Outcome(
        fmean(each.cost for each in outcomes),
        fmean(each.loss for each in outcomes),
        has_learnt=all(each.has_learnt for each in outcomes),
        broke_off=any(each.broke_off for each in outcomes),
    )


@dataclass(frozen=True)
class Criterion:
    """What a search compares: `by` is a score such as top1, or steps or time. The last two need a `target`."""

    by: str
    target: float | None = None
    classes: int | None = None  # they tell whether a model does better than guessing

    def of(self, run: Run) -> Outcome:
        """Judge a finished run."""
        values = run.values
        if values["diverged_at"] is not None:
            return DIVERGED
        remedy = "choose a score that its evaluations have, as `experiments curves` lists them"
        require(self.by in (*COST_KEYS, *values), "tuning.by", self.by, "a tuning run has no such score", remedy)
        cost = self._spent(run) if self.by in COST_KEYS else values[self.by]
        cost = math.inf if cost is None or math.isnan(cost) else self._sign * cost
        is_guessing = self.classes is not None and values["loss"] > LEARNS_BELOW * math.log(self.classes)
        is_right = self.classes is not None and values["top1"] > 1.5 / self.classes  # an overconfident model
        broke_off = "stopped_at" in values and cost == math.inf
        return Outcome(cost, values["loss"], is_right or not is_guessing, broke_off)

    def value(self, outcome: Outcome) -> float:
        """Return an outcome's cost as people read it: a top-1 in percent, a loss, steps or seconds."""
        return self._sign * outcome.cost * (100 if self.is_in_percent else 1)

    @property
    def is_in_percent(self) -> bool:
        return metric_of(self.by).kind == "accuracy"

    @property
    def _sign(self) -> int:
        return -1 if direction_of(self.by) > 0 else 1

    def _spent(self, run: Run) -> float:
        assert self.target is not None
        judged_by = run.values.get("judged_by")
        key = score_key(judged_by, run.values["evaluated_model"])
        sign = -1 if judged_by == "loss" else 1
        rows = (row for row in read_evaluations(run)[0] if row.get(key) is not None)
        return next((row[COST_KEYS[self.by]] for row in rows if sign * row[key] >= sign * self.target), math.inf)
