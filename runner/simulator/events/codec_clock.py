"""Charges a virtual worker the time to encode and decode. That time counts as computing, as on real processes."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Hashable
from dataclasses import dataclass

from distsgd.algorithms.compression import encoding
from distsgd.algorithms.worker import Group, Vector
from distsgd.core.member import Member
from distsgd.core.stand_in import StandIn
from distsgd.runner.cluster.codecs import Speeds
from distsgd.runner.simulator.events.engine import Pending
from distsgd.runner.simulator.events.hardware import Hardware

FLOAT_BYTES = 4


@dataclass
class Pipeline:
    """A mean that goes in pieces. Nobody can finish it before the last member has encoded all of them."""

    last_start_s: float = 0.0
    members: int = 0  # those who are in it now


class Encoded(Pending[None]):
    """The end of a worker's encoding and decoding."""

    def describe(self) -> str:
        return "its compression"


@dataclass(eq=False)
class CodecClock:
    """The time that one worker spends on compression.

    `x0` is the trained model, which stands for the cluster's `vector_bytes`. All workers share `pipelines`.

    An algorithm does not await `encode` and `decode`. So they only keep the worker busy, and its next message, its next
    gradient and the end of its step wait for that.
    """

    worker: Member
    cluster: Hardware
    speeds: Speeds
    x0: Vector
    pipelines: dict[Hashable, Pipeline]
    busy_until_s: float = 0.0

    @property
    def left_s(self) -> float:
        return max(0.0, self.busy_until_s - self.cluster.engine.now)

    def encode(self, x: Vector) -> None:
        self._work(self.speeds.encode_s * self._bytes_of(x))

    def decode(self, like: Vector, messages: int = 1) -> None:
        self._work(messages * self.speeds.decode_s * self._bytes_of(like))

    async def steps(self, run: AsyncGenerator[Vector]) -> AsyncGenerator[Vector]:
        async for x in run:
            await self._catch_up()
            yield x

    async def mean(self, start: Callable[[], Awaitable[Vector]], kind: str, x: Vector, group: Group) -> Vector:
        """Add the time to compress to the mean that `start` sends."""
        await self._catch_up()
        seconds = self.speeds.mean_s(len(group.ranks)) * self._bytes_of(x)
        if (pieces := pieces_of(self.worker.compression, self._bytes_of(x), len(group.ranks))) > 1:
            return await self._pipelined(start, (kind, group, self.worker.progress), seconds, pieces)
        self._work(seconds)
        await self._catch_up()
        return await start()

    async def _pipelined(
        self, start: Callable[[], Awaitable[Vector]], key: Hashable, seconds: float, pieces: int
    ) -> Vector:
        """The mean takes the longer of encoding and sending, and one piece of the shorter."""
        engine, breakdown = self.cluster.engine, self.worker.breakdown
        pipeline = self.pipelines.setdefault(key, Pipeline())
        begun_s, waited_s = engine.now, breakdown.wait_s
        pipeline.last_start_s, pipeline.members = begun_s, pipeline.members + 1
        try:
            mean = await start()
        finally:  # also if the worker dies
            pipeline.members -= 1
            if not pipeline.members:
                del self.pipelines[key]
        shorter_s, longer_s = sorted((seconds, engine.now - pipeline.last_start_s))
        self.busy_until_s = pipeline.last_start_s + longer_s + shorter_s / pieces
        await self._catch_up()
        breakdown.wait_s = waited_s + engine.now - begun_s - seconds
        return mean

    def _bytes_of(self, x: Vector) -> float:
        return self.cluster.vector_bytes * (x.share if isinstance(x, StandIn) else x.numel() / self.x0.numel())

    def _work(self, seconds: float) -> None:
        self.busy_until_s = max(self.busy_until_s, self.cluster.engine.now) + seconds

    async def _catch_up(self) -> None:
        if self.left_s:
            self.cluster.engine.at(self.busy_until_s, (encoded := Encoded()).complete)
            await encoded


def pieces_of(compression: object, nbytes: float, workers: int) -> int:
    """Return the number of pieces in which real processes encode and send a mean."""
    if not (isinstance(compression, encoding.Encoding) and compression.works_in_pieces and compression.is_blockwise):
        return 1
    if compression.sends_to_all:
        return 1
    smallest = FLOAT_BYTES * encoding.MESSAGE_PIECE * max(1, workers / encoding.MOST_ROWS)
    return min(encoding.MESSAGE_PIECES, math.ceil(nbytes / smallest))
