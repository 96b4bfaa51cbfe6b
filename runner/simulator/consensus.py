"""The mean of the workers' models, and their distances from it, computed in float64."""

from collections.abc import Sequence

import torch
from torch import Tensor

from distsgd.runner.training.evaluation import distance_between, mean_in_order

PIECE = {"cpu": 2**17, "cuda": 2**24}  # the values of one run's matrix that are turned into float64 at a time
SHORT = 256  # values


def means_and_distances(xs: Tensor | Sequence[Sequence[Tensor]]) -> tuple[Tensor, Tensor]:
    """Return each run's mean model (runs, d), and its workers' distances from that in float64 (runs, n).

    `xs` is a tensor (runs, n, d), or the separate vectors of one run. Those get the bits of real processes.
    """
    if not isinstance(xs, Tensor):
        [vectors] = xs
        mean = mean_in_order(vectors)
        return mean.to(vectors[0].dtype)[None], _distances(vectors, mean)[None]
    means, distances = [], []
    for piece in xs.split(max(1, PIECE[xs.device.type] // xs.shape[1]), 2):
        exact = piece.to(torch.float64, copy=True)
        means.append(exact.mean(1, keepdim=True))
        distances.append(torch.linalg.vector_norm(exact.sub_(means[-1]), dim=2))
    return torch.cat(means, 2)[:, 0].to(xs.dtype), torch.linalg.vector_norm(torch.stack(distances, 2), dim=2)


def _distances(xs: Sequence[Tensor], mean: Tensor) -> Tensor:
    if len(mean) <= SHORT and mean.is_cpu:  # a call for each would take longer than the sums
        distances: Tensor = torch.linalg.vector_norm(torch.stack([*xs]) - mean, dim=1)
        return distances
    return torch.tensor([distance_between(x, mean) for x in xs], dtype=torch.float64).to(mean.device)
