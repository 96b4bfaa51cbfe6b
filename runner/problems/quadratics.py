"""Problems with a known optimum: random quadratics, and pure consensus. They need neither data nor a network.

Worker i of `problem=quadratic` has f_i(x) = ||A_i x - b_i||^2 / 2, as in Vogels et al., NeurIPS 2021, arXiv:2110.04175.
The workers of `problem=consensus` begin at different points and get zero gradients, so only their mixing moves them.
The loss of both is the suboptimality f(x) - f(x*), where f is the mean of the f_i.
"""

import copy
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Self

import torch
from torch import Tensor, nn

from distsgd.runner.problems.problem import Problem
from distsgd.runner.problems.randomness import generator
from distsgd.runner.settings.config import STEPS_PER_EPOCH
from distsgd.runner.settings.schema import Config

Batch = tuple[Tensor, Tensor]


class Quadratics:
    """The objectives of all workers or clients, as a `Dataset`. A worker's batch is its (A_i, b_i).

    A is (n, d, d), b and `starts` are (n, d), and `optimum` is (d,). The only test batch is f's Hessian with x*.
    """

    judged_by = "loss"
    classes = 1
    test_size = 1

    def __init__(self, config: Config) -> None:
        settings = config.problem
        self.follows_clients = bool(config.clients) and config.draws_uniformly and settings.kind == "quadratic"
        n = config.clients or 0 if self.follows_clients else config.workers
        d = settings["dimension"]
        stream = generator(config.seed, settings.kind)
        self.shape = (d, d)
        self.gpus_per_worker = config.gpus_per_worker
        self.train_size = STEPS_PER_EPOCH * config.global_batch_size
        self.noise = settings.get("noise", 0)
        if settings.kind == "consensus":
            self.A = _normal(stream, n, 0, d)  # no rows, so the loss and its gradient are zero
            self.b = _normal(stream, n, 0)
            self.starts = _normal(stream, n, d)
            self.optimum = self.starts.mean(0)
            self.hessian = torch.eye(d, dtype=torch.float64)
        else:
            self.A = _matrices(stream, n, d, settings["mu"], settings["L"])
            self.hessian = (self.A.mT @ self.A).mean(0)
            residuals = _residuals(stream, self.A, self.hessian, settings["heterogeneity"])
            self.starts = torch.zeros(n, d, dtype=torch.float64)
            self.optimum = settings["distance"] * nn.functional.normalize(_normal(stream, d), dim=0)
            self.b = self.A @ self.optimum - residuals

    @property
    def train_labels(self) -> Tensor:
        return torch.zeros(self.train_size, dtype=torch.int64)

    def fingerprint(self) -> None:
        """The settings and the seed determine everything."""

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        other = copy.copy(self)
        other.A = self.A.to(device, dtype)
        other.b = self.b.to(device, dtype)
        other.hessian = self.hessian.to(device)
        other.optimum = self.optimum.to(device)
        return other

    def batches(self, sampler: Any, rank: int, seed: int) -> Objective | ObjectiveOfClients:
        if self.follows_clients:
            return ObjectiveOfClients(self, sampler, seed, rank)
        worker = rank // self.gpus_per_worker % len(self.A)  # the ranks of servers come after the workers'
        return self.objective(worker, seed, rank)

    def objective(self, owner: int, seed: int, rank: int) -> Objective:
        A = self.A[owner]
        shift = self.noise / math.sqrt(self.shape[0]) * torch.linalg.inv(A.T) if self.noise else None
        return Objective(A, self.b[owner], shift, seed, rank)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        if part == 0:
            yield self.hessian, self.optimum


def _normal(stream: torch.Generator, *shape: int) -> Tensor:
    return torch.randn(shape, generator=stream, dtype=torch.float64)


def _matrices(stream: torch.Generator, n: int, d: int, mu: float, L: float) -> Tensor:
    """Return n random matrices whose singular values are evenly spaced from mu to L."""
    U, _, Vh = torch.linalg.svd(_normal(stream, n, d, d))
    A: Tensor = (U * torch.linspace(mu, L, d, dtype=torch.float64)) @ Vh
    return A


def _residuals(stream: torch.Generator, A: Tensor, hessian: Tensor, heterogeneity: float) -> Tensor:
    """Return A_i x* - b_i for each worker. The gradients at x* then sum to 0, and their mean square is as given."""
    n, d, _ = A.shape
    minima = _normal(stream, n, d, 1)
    common = torch.linalg.solve(hessian, (A.mT @ A @ minima).mean(0))
    residuals: Tensor = A @ (common - minima)
    spread = float((A.mT @ residuals).square().sum()) / n
    return residuals[..., 0] * (math.sqrt(heterogeneity / spread) if n > 1 else 0.0)


@dataclass(eq=False)
class Objective:
    """The `Batches` of one process. Moving b by `shift` times normal noise adds white noise to the gradient."""

    A: Tensor
    b: Tensor
    shift: Tensor | None
    seed: int
    rank: int

    @property
    def is_constant(self) -> bool:
        return self.shift is None

    def __call__(self, draw: int) -> Batch:
        if self.shift is None:
            return self.A, self.b
        noise = _normal(generator(self.seed, "gradient noise", self.rank, draw), len(self.b))
        return self.A, self.b + self.shift @ noise.to(self.b)

    def close(self) -> None:
        pass


@dataclass(eq=False)
class ObjectiveOfClients:
    """The `Batches` of a process on which clients take turns."""

    quadratics: Quadratics
    sampler: Any
    seed: int
    rank: int

    def __call__(self, draw: int) -> Batch:
        return self.quadratics.objective(self.sampler.client_at(self.rank, draw), self.seed, self.rank)(draw)

    def close(self) -> None:
        pass


class Point(nn.Module):
    """The model of these problems: a vector x, which maps A to A x."""

    def __init__(self, dimension: int) -> None:
        super().__init__()
        self.x = nn.Parameter(torch.zeros(dimension))

    def forward(self, A: Tensor) -> Tensor:
        return torch.mv(A, self.x)


class LeastSquares(Problem):
    """The `Problem` of `Quadratics`. It needs autograd only where DDP averages the gradients."""

    def __init__(self, quadratics: Quadratics, **settings: Any) -> None:
        super().__init__(Point(quadratics.shape[0]), **settings)
        self.starts = quadratics.starts.to(self.device, self.dtype)
        self.optimum = quadratics.optimum.to(self.device)
        self._loss = _half_square

    def start_of(self, worker: int) -> Tensor:
        return self.starts[worker % len(self.starts)].clone()

    def gradient(
        self, x: Tensor, batch: Batch, key: tuple[int, ...] = (), reducer: Any = None, reduced: Any = None
    ) -> tuple[Tensor, Tensor]:
        if reducer is not None:
            return super().gradient(x, batch, key, reducer, reduced)
        A, b = batch
        residual = torch.mv(A, x).sub_(b)
        return residual.dot(residual).mul_(0.5), torch.mv(A.T, residual)

    def totals(self, x: Tensor, batches: Iterable[Batch]) -> Tensor:
        totals = x.new_zeros(4, dtype=torch.float64)
        for hessian, optimum in batches:
            error = x.double() - optimum
            totals[1], totals[2], totals[3] = error.dot(torch.mv(hessian, error)) / 2, 1, math.nan
        return totals


class StackedSquares:
    """What `StackedModel` is to a network."""

    is_per_sample = False
    is_rowwise_exact = True

    def __init__(self, dimension: int) -> None:
        self.rows = max(1, 2**16 // dimension**2)

    def gradients(self, xs: Tensor, A: Tensor, b: Tensor, out: Tensor, *, scale: Any = None, **_: Any) -> Tensor:
        residuals = (A * xs[:, None]).sum(2).sub_(b)  # for matrices this small, `bmm` takes longer
        if scale is None:
            torch.sum(A * residuals[..., None], 1, out=out)
        else:
            out.addcmul_((A * residuals[..., None]).sum(1), scale[:, None])
        return residuals.square_().sum(1).mul_(0.5)

    def scores(self, problems: Sequence[Any], xs: Tensor) -> Tensor:
        """Score points (runs, k, d), each on the `Quadratics` of its run. Return (runs, k, 4)."""
        errors = xs.double() - torch.stack([each.optimum for each in problems])[:, None]
        scores = errors.new_tensor([0, 0, 1, math.nan]).repeat(*xs.shape[:2], 1)
        scores[..., 1] = (errors @ torch.stack([each.hessian for each in problems]) * errors).sum(2) / 2
        return scores

    def squared_distances(self, problems: Sequence[Any], xs: Tensor) -> Tensor:
        """Measure how far each of the points (runs, d) is from the optimum of its run."""
        return (xs.double() - torch.stack([each.optimum for each in problems])).square_().sum(1)


def _half_square(Ax: Tensor, b: Tensor) -> Tensor:
    residual = Ax - b
    return residual.dot(residual) * 0.5
