"""PowerSGD: gradients as products of two thin matrices. Vogels, Karimireddy, Jaggi, NeurIPS 2019, arXiv:1905.13727.

Each layer's gradient, plus the previous error, is a matrix M of shape (n, m):

    P = mean_j M_j Q            Q (m, r) comes from the previous step, and is random at first
    P <- orthonormal columns of the same span
    Q = mean_j M_j' P
    the mean of M is P Q' ;  M - P Q' is added to the next one

Layers that would not get smaller, such as biases, are sent uncompressed together with P. M' is the conjugate transpose.
For 16-bit vectors, the products are computed in float32 and the messages are in bfloat16: P grows with the square of M,
and would leave the range of float16.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import cast

import torch
from torch import Tensor

from distsgd.algorithms.compression.encoding import Compression, Memory
from distsgd.algorithms.compression.number_types import narrowed, plus, sum_type, widened
from distsgd.algorithms.compression.pieces import Room, Sliced, pieces_on, staged
from distsgd.algorithms.devices import in_float64
from distsgd.algorithms.worker import Group, Layer, Vector, Worker
from distsgd.errors import ConfigError

SPARE = 1e-4  # a column of P is spare if less of its length lies outside the span of those before it


@dataclass
class PowerSGD(Compression):
    """The module's docstring gives the formulas.

    Args:
        rank: r.
    """

    suits = frozenset({"gradients"})
    rank: int = 4
    feedback: bool = True

    sized_by_layers = True
    is_coarse = piecewise = True

    def __post_init__(self) -> None:
        if self.rank < 1:
            raise ConfigError("compression.rank", self.rank, "must be 1 or more")

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        if not isinstance(x, Tensor):  # problem=none has no real vectors
            for _ in "PQ":
                await worker.all_reduce(x[: math.ceil(self.share_by_shape(worker.layers) / 2 * x.numel())], group)
            return x
        await self.mean_into(worker, x, mean := torch.empty_like(x), group, memory, Room())
        return mean

    async def mean_into(self, worker: Worker, x: Sliced, out: Sliced, group: Group, memory: Memory, room: Room) -> None:
        """The error is overwritten even if the mean may be retried, because `regroup` drops it then."""
        thin = [layer for layer in worker.layers if self.pays(layer)]
        whole = [layer for layer in worker.layers if not self.pays(layer)]
        if not thin:
            out[:] = await worker.all_reduce(x[:], group)
            return
        device, sent, error = x.device, sum_type(x.dtype), memory.get("left out")
        left = room.instead_of(error, [len(x)], x)  # first it holds all M, and then their errors
        for piece in pieces_on(device, slice(0, len(x))):
            left[piece] = plus(x[piece], None if error is None else staged(error[piece], device))
        heights, widths = [layer.shape[0] for layer in thin], [size_of(layer) // layer.shape[0] for layer in thin]
        if "Q" not in memory:
            generator = torch.Generator().manual_seed(worker.random("compression").getrandbits(63))
            memory["Q"] = torch.randn(sum(widths) * self.rank, generator=generator, device="cpu").to(x.dtype)

        def M(layer: Layer) -> Tensor:  # noqa: N802
            return widened(staged(left[layer.place], device)).view(layer.shape[0], -1)

        Ps = [M(layer) @ Q for layer, Q in zip(thin, self.columns(memory["Q"].to(device), widths), strict=True)]
        unpacked = [staged(left[layer.place], device) for layer in whole]
        received = await worker.all_reduce(torch.cat([*map(torch.flatten, Ps), *unpacked]).to(sent), group)
        Ps = [*map(orthonormal, self.columns(received, heights))]
        memory["Q"] = await worker.all_reduce(
            torch.cat([(M(layer).mH @ P).flatten() for layer, P in zip(thin, Ps, strict=True)]).to(sent), group
        )

        for layer, P, Q in zip(thin, Ps, self.columns(memory["Q"], widths), strict=True):
            product = torch.mm(P, Q.mH, out=widened(out[layer.place]).view(len(P), -1))  # often it is there already
            out[layer.place] = mean = narrowed(product, x.dtype).flatten()
            for piece in pieces_on(device, slice(0, len(mean))) if self.feedback else ():
                rest = left[layer.place][piece]
                rest.copy_(narrowed(widened(staged(rest, device)) - mean[piece], x.dtype))
        begin = sum(map(torch.numel, Ps))
        for layer in whole:
            out[layer.place], left[layer.place] = narrowed(received[begin : begin + size_of(layer)], x.dtype), 0
            begin += size_of(layer)
        if self.feedback:
            memory["left out"] = left

    def pays(self, layer: Layer) -> bool:
        """Return whether the two factors are smaller than the layer."""
        return self.thin_size(layer) < size_of(layer)

    def thin_size(self, layer: Layer) -> int:
        """Return the number of values in the two factors."""
        n = layer.shape[0] if layer.shape and size_of(layer) else 1
        return (n + size_of(layer) // n) * self.rank

    def share_by_shape(self, layers: Sequence[Layer]) -> float:
        """Return the fraction of a model's size that is sent."""
        travel = sum(min(size_of(layer), self.thin_size(layer)) for layer in layers)
        return travel / sum(map(size_of, layers))

    def columns(self, x: Tensor, lengths: Sequence[int]) -> list[Tensor]:
        """Split the start of x into matrices with `rank` columns and the given numbers of rows, in 32 bits or more."""
        sizes = [length * self.rank for length in lengths]
        return [part.view(-1, self.rank) for part in widened(x[: sum(sizes)]).split(sizes)]


def orthonormal(P: Tensor) -> Tensor:
    """Return orthonormal columns of the same span. Machines that round differently get nearly the same ones.

    If the gradient's rank is below P's, rounding would decide the spare columns, so they are computed in float64.
    """
    basis, R = torch.linalg.qr(P)
    has_spare = (R.diagonal().abs() < SPARE * torch.linalg.vector_norm(R, dim=0)).any()
    if P.is_cpu and not has_spare:  # asking a GPU would make the host wait
        return cast("Tensor", basis)
    return torch.where(has_spare, torch.linalg.qr(in_float64(P)).Q.to(P.dtype).to(P.device), basis)


def size_of(layer: Layer) -> int:
    """Return the number of parameters in a layer."""
    return math.prod(layer.shape)
