"""One worker's part in a round of gossip. `algorithms.worker.Worker` documents these functions."""

from collections.abc import Generator
from typing import Any

import torch

from distsgd.algorithms.topology import Mixing
from distsgd.algorithms.worker import Handle, Payload, Vector, Worker
from distsgd.core.handles import Composed, then
from distsgd.core.torch_shortcuts import version
from distsgd.core.vectors import refuse_changed

Received = dict[int, Payload]


class Mix:
    """The handle of `worker.mix`."""

    def __init__(self, worker: Worker, x: Vector | tuple[Vector, ...], W: Mixing, in_turns: bool) -> None:
        self._is_single = not isinstance(x, tuple)
        self._vectors = vectors = x if isinstance(x, tuple) else (x,)
        self._versions = [*map(version, vectors)]
        self._own, self._weights = W.own[worker.rank], W.incoming[worker.rank]
        self._received: Handle[Received]
        if in_turns:
            self._received = Composed(lambda: _in_turns(worker, W, vectors))
        else:
            outgoing = dict.fromkeys(W.outgoing[worker.rank], vectors)
            self._received = worker.exchange(outgoing, self._weights, like=vectors)

    @property
    def arrived(self) -> bool:
        return self._received.arrived

    def __await__(self) -> Generator[Any, Any, Any]:
        received = yield from self._received.__await__()
        mixed = tuple(self._combined(received, place) for place in range(len(self._vectors)))
        return mixed[0] if self._is_single else mixed

    async def onto(self, y: Vector) -> Vector:
        return self._combined(await self._received, 0, y)

    def _combined(self, received: Received, place: int, onto: Vector | None = None) -> Vector:
        """Sum in rank order. The worker takes over the weight of a neighbour that is gone, which no paper covers."""
        refuse_changed(x := self._vectors[place], self._versions[place], "mix")
        own = self._own + sum(w for j, w in self._weights.items() if j not in received)
        if not isinstance(x, torch.Tensor):  # a number, such as `worker.weight`
            return own * x + sum(self._weights[j] * vectors[place] for j, vectors in received.items())
        mixed = own * x if onto is None else torch.add(onto, x, alpha=own - 1)
        for j, vectors in received.items():
            mixed.add_(vectors[place], alpha=self._weights[j])  # safe in place: `mixed` is a new tensor
        return mixed


async def _in_turns(worker: Worker, W: Mixing, vectors: Payload) -> Received:
    """First the messages to higher ranks travel, and then those to lower ranks."""
    i, received = worker.rank, Received()
    for goes_up in (True, False):
        outgoing = {j: vectors for j in W.outgoing[i] if (j > i) == goes_up}
        received |= await worker.exchange(outgoing, [j for j in W.incoming[i] if (j < i) == goes_up], like=vectors)
    return {j: received[j] for j in W.incoming[i] if j in received}


def push(worker: Worker, x: Vector, w: float, P: Mixing) -> tuple[Vector, float, Handle[Received]]:
    i = worker.rank
    kept, out = P.own[i], P.outgoing[i]
    if absent := worker.absent:  # our choice: keep their shares, or w would shrink until the steps explode
        kept += sum(p for j, p in out.items() if j in absent)
        out = {j: p for j, p in out.items() if j not in absent}
    share = {p: (p * x, p * w) for p in out.values() if p != kept}
    x *= kept  # on a regular graph it is also the message
    share[kept] = like = x, w * kept
    return *like, worker.exchange({j: share[p] for j, p in out.items()}, P.incoming[i], like)


def swap(worker: Worker, messages: Payload | list[Payload], W: Mixing) -> Handle[list[Payload]]:
    neighbours = W.outgoing[worker.rank]
    each = messages if isinstance(messages, list) else [messages] * len(neighbours)
    exchange = worker.exchange(dict(zip(neighbours, each, strict=True)), neighbours, like=each[0] if each else ())
    return then(exchange, lambda received: [*received.values()])


async def mix_compressed(worker: Worker, x: Vector, W: Mixing, onto: Vector) -> tuple[Vector, Vector]:
    i, sent = worker.rank, worker.compressed(x)
    received = await worker.exchange(dict.fromkeys(W.outgoing[i], sent), W.incoming[i], like=sent)
    own = worker.expanded(sent, x)
    mixed = torch.add(onto, own, alpha=W.own[i])
    for j, payload in received.items():
        mixed = torch.add(mixed, worker.expanded(payload, x), alpha=W.incoming[i][j])
    return own, mixed
