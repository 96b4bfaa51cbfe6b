"""How long compression takes. CPU times are measured, and GPU times are estimated from the memory bandwidth.

In an all-reduce of n workers, each encodes 1 + 1/n vectors and decodes two. Error feedback adds a decode and 6 passes
to each encode. The simulator charges these times as follows:

- An all-reduce with int8, int4 or bfloat16 goes in up to 32 pieces, so compressing and sending overlap. It takes the
  longer time, plus the shorter one divided by the number of pieces.
- Any other all-reduce, also with a user's compression, takes the sum of both.
- For an average in the background, a worker encodes before it sends, and decodes every worker's message when it awaits
  the result. Only the sending overlaps with training.
- In gossip of differences, a worker encodes before it sends, and decodes its own message and each neighbour's.
"""

from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any, Self

from distsgd.core.conf.yaml_files import read_yaml
from distsgd.runner.cluster.cost import Cost

MEASURED = Path(__file__).with_name("codec_seconds.yaml")  # scripts/benchmark_codecs.py writes it
MEASURED_BYTES = 1e8
FALLBACK = "int8"  # stands for a user's own compression
NAMES = {
    "BFloat16": "bfloat16",
    "Sign": "sign",
    "TopK": "top_k",
    "RandomK": "random_k",
    "PowerSGD": "power_sgd",
    "Sparse2Bit": "sparse_2bit",
    "Rotated": "rotated",
}
GPU_PASSES = {
    "bfloat16": (2, 2),
    "int8": (8, 3),
    "int4": (9, 4),
    "sign": (6, 4),
    "top_k": (14, 2),
    "random_k": (2, 2),
    "power_sgd": (5, 2),
    "sparse_2bit": (5, 2),
    "rotated": (19, 10),
}
"""An assumption: how often a GPU reads or writes the float32 vector to encode it, and to decode it."""
FEEDBACK_PASSES = 6  # adding the old error and storing the new one each read two vectors and write one


@dataclass(frozen=True)
class Speeds:
    """Seconds per byte of the uncompressed vector. The means are one worker's part, without the network."""

    encode_s: float
    decode_s: float
    mean_of_2_s: float
    mean_of_8_s: float

    def mean_s(self, workers: int) -> float:
        """Each worker encodes its slice of the mean again, so the time is a + b / workers."""
        b = (self.mean_of_2_s - self.mean_of_8_s) / (1 / 2 - 1 / 8)
        b = min(b, 1.5 * self.mean_of_2_s)  # noise in a measurement must not make large groups free
        return self.mean_of_2_s - b * (1 / 2 - 1 / workers)

    def encoding_more(self, seconds: float) -> Self:
        """Add work to each encoding in a mean."""
        return replace(
            self, mean_of_2_s=self.mean_of_2_s + 3 / 2 * seconds, mean_of_8_s=self.mean_of_8_s + 9 / 8 * seconds
        )

    def times(self, factor: float) -> Self:
        return replace(self, **{name: factor * seconds for name, seconds in vars(self).items()})


def name_of(compression: Any) -> str:
    """Return the built-in compression whose times apply."""
    for kind in type(compression).__mro__:
        if kind.__module__.startswith("distsgd.") and kind.__name__ in (*NAMES, "Quantized"):
            return NAMES.get(kind.__name__) or f"int{compression.bits}"
    return FALLBACK


def speeds_of(cost: Cost, compression: Any) -> Speeds | None:
    """Return the speeds that the clock charges, or None if compression takes no time."""
    if compression is None or cost.compress_on is None:
        return None
    name, feedback = name_of(compression), getattr(compression, "feedback", False)
    if cost.compress_on == "cpu":
        speeds = _measured(name, feedback)
    else:
        speeds = _estimated(name, feedback).times(1 / cost.gpu_memory_bandwidth)
    return speeds if cost.compress_bandwidth is None else speeds.times(1 / cost.compress_bandwidth / speeds.mean_of_2_s)


def described(cost: Cost) -> str:
    """Say what the clock charges for compression, and how to change that."""
    if cost.compress_on is None:
        return "The clock leaves out the time to compress (cost.compress_on=null)."
    if cost.compress_bandwidth is not None:
        source = f"at {cost.compress_bandwidth / 1e9:g} GB/s (cost.compress_bandwidth)"
    elif cost.compress_on == "cpu":
        source = "as measured on one CPU core of another machine (cost.compress_on=cpu)"
    else:
        source = f"as estimated for a GPU with {cost.gpu_memory_bandwidth / 1e12:g} TB/s (cost.gpu_memory_bandwidth)"
    return f"The clock charges the time to compress, {source}."


@cache
def _measured(name: str, feedback: bool) -> Speeds:
    row = dict(read_yaml(MEASURED)[0][name])
    had_feedback = row.pop("feedback")
    speeds = Speeds(**row).times(1 / MEASURED_BYTES)
    return speeds.encoding_more(speeds.decode_s) if feedback and not had_feedback else speeds


def _estimated(name: str, feedback: bool) -> Speeds:
    """Return the speeds at a memory bandwidth of one byte per second. A mean decodes the vector twice."""
    encode, decode = GPU_PASSES[name]
    return Speeds(encode, decode, 2 * decode, 2 * decode).encoding_more(encode + feedback * (decode + FEEDBACK_PASSES))
