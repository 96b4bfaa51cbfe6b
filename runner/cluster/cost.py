"""The workload that the virtual clock times. It may differ from the model that is actually trained."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from distsgd.runner.cluster.checks import FRACTION, POSITIVE, SPEED, check_numbers
from distsgd.runner.errors import ConfigError, require

Pause = tuple[float, float, int]  # start, end, and the index of the paused worker within the reduction


@dataclass
class Cost:
    """Message size, compute time, gradient buckets and compression. conf/cost/none.yaml explains the settings."""

    of: str | None = None
    message_bytes: int | None = None
    seconds_per_gradient: float | None = None
    overlap_backward: bool = True
    backward_share: float = 2 / 3
    bucket_bytes: int = 25 * 2**20
    first_bucket_bytes: int = 2**20
    compress_on: str | None = field(default=None, kw_only=True)
    compress_bandwidth: float | None = field(default=None, kw_only=True)
    gpu_memory_bandwidth: float = field(default=1.5e12, kw_only=True)

    def __post_init__(self) -> None:
        check_numbers("cost", vars(self), optional=True, message_bytes=POSITIVE, seconds_per_gradient=POSITIVE)
        check_numbers("cost", vars(self), bucket_bytes=POSITIVE, first_bucket_bytes=POSITIVE, backward_share=FRACTION)
        check_numbers("cost", vars(self), optional=True, compress_bandwidth=SPEED)
        check_numbers("cost", vars(self), gpu_memory_bandwidth=SPEED)
        require(
            self.compress_on in (None, "cpu", "gpu"), "cost.compress_on", self.compress_on, "must be null, cpu or gpu"
        )
        if self.compress_on is None and self.compress_bandwidth is not None:
            problem, remedy = "has no effect with cost.compress_on=null", "add cost.compress_on=cpu or gpu"
            raise ConfigError("cost.compress_bandwidth", self.compress_bandwidth, problem, remedy)

    def buckets(self, nbytes: float) -> list[tuple[float, float]]:
        """Return the size of each bucket, and the fraction of the compute time after which it is ready.

        This assumes that the backward pass produces bytes at a constant rate.
        """
        if not self.overlap_backward:
            return [(nbytes, 1.0)]
        buckets: list[tuple[float, float]] = []
        done = 0.0
        while done < nbytes:
            size = min(nbytes - done, self.bucket_bytes if buckets else self.first_bucket_bytes)
            done += size
            buckets.append((size, 1 - self.backward_share * (1 - done / nbytes)))
        return buckets


def reduced_at(
    buckets: Sequence[tuple[float, float]],
    all_reduce_s: Callable[[float, float], float],
    started: Sequence[float],
    seconds: Sequence[float],
    pauses: Sequence[Pause] = (),
) -> float:
    """Return when the last bucket is reduced, given when each worker `started` its gradient and its `seconds`.

    A bucket's all-reduce starts when all workers have the bucket and the previous one is done. It takes
    `all_reduce_s(bytes, start time)`, and stalls while any worker is paused. `pauses` are sorted by their start.
    """
    import numpy as np

    starts, lengths, end = np.asarray(started), np.asarray(seconds), 0.0
    for size, share in buckets:
        ready = starts + share * lengths
        for since_s, until_s, place in pauses:
            if ready[place] > since_s:
                ready[place] += until_s - since_s
        end = _reduced_from(max(end, float(ready.max())), size, all_reduce_s, pauses)
    return end


def _reduced_from(
    begin: float, nbytes: float, all_reduce_s: Callable[[float, float], float], pauses: Sequence[Pause]
) -> float:
    """Return the end of an all-reduce that is ready to start at `begin`."""
    left = 1.0
    for since_s, until_s, _ in pauses:
        if begin < until_s:
            seconds = left * all_reduce_s(nbytes, begin)
            if begin + seconds <= since_s:
                break
            if begin < since_s:
                left = max(0.0, left * (1 - (since_s - begin) / seconds))
            begin = until_s
    return begin + left * all_reduce_s(nbytes, begin)
