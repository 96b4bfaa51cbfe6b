"""Evaluates all runs of a stack together."""

from collections.abc import Callable, Sequence
from functools import partial

import torch
from torch import Tensor

from distsgd.runner.data.scored import Scored
from distsgd.runner.problems.problem import copied
from distsgd.runner.problems.quadratics import StackedSquares
from distsgd.runner.runs.files import Row, finite
from distsgd.runner.simulator.evaluate import Snapshot
from distsgd.runner.simulator.gradients.layers.model import StackedModel
from distsgd.runner.simulator.stacked.trajectory import Trajectory
from distsgd.runner.simulator.task import Task
from distsgd.runner.training.evaluation import folded
from distsgd.runner.training.saving import Weights

PIECE = 2**17  # the values of one run that are turned into float64 at a time
Scorer = Callable[[Sequence[Trajectory], Tensor, Tensor | None, bool], list[Row]]
"""Takes trajectories, their iterates (runs, n, d) and centres (runs, d), and whether this evaluation is the last."""


def scorer_for(first: Trajectory, model: StackedModel | StackedSquares | None) -> Scorer:
    if first.cached:
        return lambda trajectories, *_: [next(each.cached.remaining) for each in trajectories if each.cached]
    return _one_by_one if model is None or first.replicas.buffers else _Together(first.task, model)


def _one_by_one(trajectories: Sequence[Trajectory], xs: Tensor, centres: Tensor | None, last: bool) -> list[Row]:
    rows = []
    for run, trajectory in enumerate(trajectories):
        lanes, every = trajectory.config.gpus_per_worker, trajectory.replicas.buffers
        centre = None if centres is None else centres[run]
        buffers = ([*map(copied, every[at : at + lanes])] for at in range(0, trajectory.config.ranks, lanes))
        snapshots = {
            rank: Snapshot(x, own, centre, 0, {}) for rank, (x, own) in enumerate(zip(xs[run], buffers, strict=True))
        }
        with trajectory.evaluating():
            rows.append(trajectory.evaluator.evaluate(snapshots, [], last))
    return rows


class _Together:
    """A `Scorer` for models without buffers."""

    def __init__(self, task: Task, model: StackedModel | StackedSquares) -> None:
        self.config, self.model = task.config, model
        self.scored = Scored(task.dataset, task.config.evaluation)
        self._may_join: dict[tuple[int, bool], bool] = {}

    def __call__(self, trajectories: Sequence[Trajectory], xs: Tensor, centres: Tensor | None, last: bool) -> list[Row]:
        config = self.config
        means, distances = _means_and_distances(xs)
        shown = centres if centres is not None and config.evaluated_model == "centre" else means
        table = distances.new_zeros(*distances.shape, 17)  # see `evaluation.packed`
        table[..., 0] = distances
        if last or config.evaluation.own == "always":
            table[..., [1, 2, 3, 11]] = self._scores(trajectories, xs)
        table[:, :1, [4, 5, 6, 12]] = self._scores(trajectories, means[:, None])
        if centres is not None:
            table[:, :1, [8, 9, 10, 13]] = self._scores(trajectories, centres[:, None])
        if len(self.scored.training):
            table[:, :1, 14:] = self._scores(trajectories, shown[:, None], are_trained=True)[..., :3]
        rows = folded(table.cpu(), 1)
        if isinstance(self.model, StackedSquares):
            spread = distances.square().mean(1) if config.evaluated_model == "workers" else 0.0
            squares = self.model.squared_distances([each.task.dataset for each in trajectories], shown) + spread
            for row, distance in zip(rows, squares.sqrt_().tolist(), strict=True):
                row["distance_to_optimum"] = finite(distance)
        for trajectory, x in zip(trajectories, shown, strict=True) if last else ():
            trajectory.keep(Weights(x.clone(), {}))
        return rows

    def _scores(self, trajectories: Sequence[Trajectory], xs: Tensor, are_trained: bool = False) -> Tensor:
        """Score models (runs, k, d), and return (runs, k, 4). After a mean, neighbours are equal and count once."""
        if isinstance(self.model, StackedSquares):
            return self.model.scores([each.task.dataset for each in trajectories], xs)
        score = partial(self._scored_by, self.model, are_trained)
        if xs.shape[1] == 1 and len(xs) > 1:
            if (key := (len(xs), are_trained)) not in self._may_join:
                self._may_join[key] = _is_rowwise_exact(score, xs[:, 0])
            if self._may_join[key]:
                return score(xs[:, 0])[:, None]
        scores = []
        for own in xs:
            distinct, places = own.unique_consecutive(return_inverse=True, dim=0) if len(own) > 1 else (own, [0])
            scores.append(score(distinct)[places])
        return torch.stack(scores)

    def _scored_by(self, model: StackedModel, are_trained: bool, xs: Tensor) -> Tensor:
        return model.scores(xs, self.scored.whole(are_trained), buffers={})


def _is_rowwise_exact(score: Callable[[Tensor], Tensor], like: Tensor) -> bool:
    """Return whether so many models get the same bits together as alone. Kernels choose their order by the shapes."""
    x = 0.1 * torch.randn(like.shape[1], generator=torch.Generator().manual_seed(0)).to(like)
    alone, together = (score(x.repeat(k, 1))[:, 1] for k in (1, len(like)))
    return bool((together == alone).all())


def _means_and_distances(xs: Tensor) -> tuple[Tensor, Tensor]:
    """Return each run's mean model (runs, d), and its workers' distances from that in float64 (runs, n)."""
    means, distances = [], []
    for piece in xs.split(max(1, PIECE // xs.shape[1]), 2):
        exact = piece.to(torch.float64, copy=True)
        means.append(exact.mean(1, keepdim=True))
        distances.append(torch.linalg.vector_norm(exact.sub_(means[-1]), dim=2))
    return torch.cat(means, 2)[:, 0].to(xs.dtype), torch.linalg.vector_norm(torch.stack(distances, 2), dim=2)
