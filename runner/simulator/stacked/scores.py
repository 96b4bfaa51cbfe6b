"""Hands the runs of a stack to the scorer."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack

from torch import Tensor

from distsgd.runner.runs.files import Row
from distsgd.runner.simulator.evaluate import Evaluated, Evaluator
from distsgd.runner.simulator.stacked.trajectory import Trajectory

Scorer = Callable[[Sequence[Trajectory], Tensor, Tensor | None, bool], list[Row]]
"""Takes trajectories, their iterates (runs, n, d) and centres (runs, d), and whether this evaluation is the last."""


def scorer_for(first: Trajectory) -> Scorer:
    if first.cached:
        return lambda trajectories, *_: [next(each.cached.remaining) for each in trajectories if each.cached]
    evaluator = Evaluator(first.task)
    is_slow = bool(first.replicas.buffers) or evaluator.backend.name != "layers"

    def scores(trajectories: Sequence[Trajectory], xs: Tensor, centres: Tensor | None, last: bool) -> list[Row]:
        runs = [
            Evaluated(each.task, dict(enumerate(each.replicas.buffers)), each.keep, rounds=each.rounds)
            for each in trajectories
        ]
        with ExitStack() as shown:
            for each in trajectories if is_slow else ():
                shown.enter_context(each.evaluating())
            return evaluator.rows(runs, xs, centres, last)

    return scores
