"""Takes a worker's compressed means, in pieces if the compression can, and in the vector's own memory if allowed."""

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.compression.coder import Coder
from distsgd.algorithms.compression.encoding import Compression, Encoding, Memory
from distsgd.algorithms.compression.pieces import Change, Room, Sliced, pieces_on, staged
from distsgd.algorithms.worker import Group, Payload, Vector, Worker
from distsgd.core.stand_in import StandIn

Since = Vector | float | None  # the last value that all members shared; None: send x itself
UNSENT = "unsent"  # in a compression's memory: the error of the last message in the background


async def compressed_mean(
    compression: Compression, worker: Worker, x: Any, since: Since, group: Group, memory: Memory, room: Room, out: Any
) -> Any:
    """Return the mean of x, in `out` if that is given and fits. With `since`, only the change is sent."""
    if not compression.works_in_pieces or isinstance(x, StandIn):
        return await _whole_mean(compression, worker, x, since, group, memory)
    sent: Sliced = x if since is None else Change(since, x)
    out = _for_result(sent, out)
    await compression.mean_into(worker, sent, out if since is None else Change(since, out), group, memory, room)
    return out


async def _whole_mean(compression: Compression, worker: Worker, x: Any, since: Since, group: Group, memory: Any) -> Any:
    if not isinstance(x, StandIn):
        x, since = x[:], staged(since, x.device) if isinstance(since, Tensor) else since
        memory |= {name: each.to(x.device) for name, each in memory.items() if isinstance(each, Tensor)}
    mean = await compression.mean(worker, x if since is None else since - x, group, memory)
    return mean if since is None else since - mean


def _for_result(like: Sliced, out: Any) -> Any:
    fits = out is not None and out.dtype == like.dtype
    return out if fits else torch.empty(len(like), dtype=like.dtype, device=like.device)


def overwrite(x: Sliced, values: Vector) -> None:
    for piece in pieces_on(x.device, slice(0, len(x))):
        x[piece] = values[piece]


class EarlyChange:
    """The message of a mean in the background, in which each member sends its whole change to all others."""

    def __init__(self, encoding: Encoding, worker: Worker, x: Sliced, since: Vector | float) -> None:
        change, self._since, self._whole = Change(since, x), since, slice(0, len(x))
        self._like = torch.empty((), dtype=change.dtype, device=x.device).expand(len(x))  # it holds no memory
        self._encoding, self._coder = encoding, Coder(encoding, worker, self._like, 1)

    def feed_back(self, memory: Memory, room: Room) -> None:
        """Let the message carry what earlier ones have left out, and keep what it leaves out itself."""
        memory[UNSENT] = self._coder.feed_back(memory.get(UNSENT), len(self._like), room)

    def encoded(self, x: Sliced) -> Payload:
        """Return the message. This object keeps neither x nor the message, so both can be freed."""
        change = Change(self._since, x)
        return self._encoding.message(self._coder.encoded(lambda piece: change[piece][None], self._whole), 0, len(x))

    def mean(self, payloads: Mapping[int, Payload]) -> Vector:
        mean = self._like.new_empty(len(self._like))
        messages = [[part[None] for part in payloads[rank]] for rank in sorted(payloads)]
        for piece in self._coder.cut(self._whole):
            changes = (self._coder.decoded(each, self._whole, piece)[0] for each in messages)
            Change(self._since, mean)[piece] = sum(changes, next(changes)) / len(messages)
        return mean
