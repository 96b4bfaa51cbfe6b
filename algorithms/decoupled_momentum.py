"""DeMo: workers send only the largest components of their momentum. Peng, Quesnelle, Kingma 2024, arXiv:2411.19870.

    M_j <- beta M_j + g_j(x)
    Q_j = the k largest cosine coefficients of each chunk, transformed back ;  M_j <- M_j - Q_j
    x <- x - lr sign(mean_j Q_j)        each coefficient is averaged over its senders, as in the released code

A chunk is a tile of a layer's matrix, or a slice of a vector. Its sides are the largest divisors up to `chunk`.
The optimizer adds its own terms, such as weight decay, to the signs. The released code adds lr g_j(x) to M_j, which is
equivalent if the learning rate is constant. A 16-bit model keeps M_j in float32, because 16 bits would round its decay
away, and sends the coefficients in bfloat16.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import ClassVar

import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import sum_type, widened
from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Layer, Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    M: Vector | None = None  # the momentum's cosine transform, chunk by chunk; None: 0


@dataclass
class DeMo(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        beta: the momentum factor.
        kept: k, the coefficients sent per chunk.
        chunk: the longest side of a chunk.
    """

    beta: float = 0.999
    kept: int = 32
    chunk: int = 64

    needs_every_message = True
    optimizer_steps = "signs"
    cycle = 1
    paper_symbols: ClassVar[Symbols] = {"k": "kept", "s": "chunk"}
    sized_by_layers = True
    weak_on_text = "sign steps", "error_reset"

    def __post_init__(self) -> None:
        for name in ("kept", "chunk"):
            if getattr(self, name) < 1:
                raise ConfigError(f"algorithm.{name}", getattr(self, name), "must be 1 or more")

    def begin(self, worker: Worker, x: Vector) -> State:
        if isinstance(x, Tensor) and x.is_complex():
            remedy = "store them as pairs of real numbers (torch.view_as_real), or choose another method"
            raise ConfigError("algorithm", "decoupled_momentum", "takes signs, which complex parameters lack", remedy)
        return State(x)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        s.M, mean = await self.synchronised(worker, g, s.M)
        signs = torch.sign(mean).add_(mean, alpha=0)  # adding 0 * mean keeps a NaN, which `sign` would hide as 0
        s.x = worker.descend(s.x, signs.to(g))

    async def synchronised(self, worker: Worker, g: Vector, M: Vector | None) -> tuple[Vector, Vector]:
        """Add g to the momentum and exchange its largest components. Return the remainder and their mean."""
        if not isinstance(g, Tensor):  # problem=none has no real vectors
            part = g[: math.ceil(2 * self.kept / self.chunk**2 * g.numel())]
            await worker.all_gather((part,))
            return g, g
        g, sent = widened(g), sum_type(g.dtype)
        layers = self.cuts(worker.layers)
        transformed = torch.cat([transform(g[place], cut).flatten() for place, cut in layers])
        M = transformed if M is None else torch.add(transformed, M, alpha=self.beta)
        numbers, places = [], []
        for place, (p, a, q, b) in layers:
            chunks = M[place].view(p * q, a * b)
            largest = chunks.abs().topk(min(self.kept, a * b), sorted=False).indices
            numbers.append(chunks.gather(1, largest).flatten())
            places.append(largest.flatten().int())
            chunks.scatter_(1, largest, 0)
        values, indices = await worker.all_gather((torch.cat(numbers).to(sent), torch.cat(places)))
        return M, self.back(worker.layers, g, widened(values), indices)

    def cuts(self, layers: Sequence[Layer]) -> list[tuple[slice, tuple[int, int, int, int]]]:
        """Return the place and the chunks of each layer that is not empty."""
        return [(layer.place, squares(layer.shape, self.chunk)) for layer in layers if 0 not in layer.shape]

    def share_by_shape(self, layers: Sequence[Layer]) -> float:
        """Return the fraction of a model's size that is sent. Each coefficient also needs an index."""
        cuts = [cut for _, cut in self.cuts(layers)]
        travel = sum(p * q * min(self.kept, a * b) for p, a, q, b in cuts)
        return 2 * travel / sum(map(math.prod, cuts))

    def back(self, layers: Sequence[Layer], like: Vector, numbers: Tensor, places: Tensor) -> Vector:
        """Rebuild a vector from one row of coefficients per worker. Average each coefficient over its senders."""
        x, begin = torch.empty_like(like), 0
        for place, shape in self.cuts(layers):
            chunks, size = shape[0] * shape[2], shape[1] * shape[3]
            end = begin + chunks * min(self.kept, size)
            values, index = (
                part[:, begin:end].view(len(part), chunks, -1).transpose(0, 1).flatten(1) for part in (numbers, places)
            )
            index, transformed = index.long(), like.new_zeros(chunks, size)
            # Add one worker at a time: a GPU adds repeated indices in any order, and the workers would drift apart.
            for sent in zip(index.chunk(len(numbers), 1), values.chunk(len(numbers), 1), strict=True):
                transformed.scatter_add_(1, *sent)
            if len(numbers) > 1:
                senders = like.new_zeros(chunks, size).scatter_add_(1, index, torch.ones_like(values))
                transformed.scatter_(1, index, transformed.gather(1, index) / senders.gather(1, index))
            x[place] = transform(transformed, shape, back=True)
            begin = end
        return x


@lru_cache(maxsize=1000)
def squares(shape: tuple[int, ...], longest: int) -> tuple[int, int, int, int]:
    """Return (p, a, q, b): the layer's matrix splits into p x q chunks of size a x b."""
    rows = shape[0] if len(shape) > 1 else 1
    columns = math.prod(shape) // rows
    a, b = (max(side for side in range(1, longest + 1) if length % side == 0) for length in (rows, columns))
    return rows // a, a, columns // b, b


def transform(x: Tensor, shape: tuple[int, int, int, int], back: bool = False) -> Tensor:
    """Transform a flat layer (p a q b,) into its chunks' cosine coefficients (p q, a b), or `back`."""
    p, a, q, b = shape
    A, B = cosines(a, x.dtype, x.device), cosines(b, x.dtype, x.device)
    if back:
        return (A.T @ x.view(p, q, a, b) @ B).transpose(1, 2).flatten()
    return (A @ x.view(p, a, q, b).transpose(1, 2) @ B.T).view(p * q, a * b)


@lru_cache(maxsize=1000)
def cosines(length: int, dtype: torch.dtype = torch.float64, device: torch.device | None = None) -> Tensor:
    """Return the orthonormal DCT-II matrix."""
    k = torch.arange(length, dtype=torch.float64, device="cpu")
    matrix = torch.cos(torch.pi / length * (k + 0.5) * k[:, None]) * math.sqrt(2 / length)
    matrix[0] /= math.sqrt(2)
    return matrix.to(device, dtype)
