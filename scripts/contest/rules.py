"""The task, the links, and the settings that each contestant may try."""

from dataclasses import dataclass, replace
from itertools import product
from typing import Any

import torch
import yaml
from torch import nn

from distsgd.algorithms.compression.power_sgd import PowerSGD
from distsgd.core.choosing import Choice
from distsgd.core.conf.build import build
from distsgd.core.layers import Layer, placed
from distsgd.models.transformer import gpt
from distsgd.runner.config import conf_dir

WORKERS, BATCH, LENGTH = 4, 4, 32
ALONE_STEPS, TUNING_STEPS = 2304, 768  # gradients of one machine, and of each worker in a tuning run
GRADIENT_S = 0.1  # a timed run sleeps for the rest of it, so that four workers fit on two cores
REAL = yaml.safe_load((conf_dir() / "cost/gpt_125m_a100_bf16.yaml").read_text())
FASTER = REAL["seconds_per_gradient"] / GRADIENT_S  # than the real cluster
KILL_EVERY_S, DOWN_S = 180 / FASTER, 30 / FASTER
TUNING_SEED, SEEDS = 0, (1, 2, 3)
ALONE, DDP, POWER_SGD, TORCHFT, FIXED, AUTO = (
    *("one machine", "DDP", "DDP with PowerSGD", "torchft's DiLoCo"),
    *("distsgd, best fixed", 'distsgd, "auto"'),
)
TUNED = FIXED, POWER_SGD, TORCHFT, DDP
CONTESTANTS = AUTO, *TUNED


def new_model() -> nn.Module:
    return gpt([LENGTH], 256)


MODEL_BYTES = sum(each.nbytes for each in new_model().parameters())
BUCKET_MB = 1  # DDP's default would hold the whole model, and nothing would overlap


@dataclass(frozen=True)
class Links:
    megabits: int  # per second, on the real cluster
    kills: bool = False
    slowdown: int = 1  # of links and gradients alike

    @property
    def bandwidth(self) -> float:
        """The bytes per second with which our model takes as many steps to send as the real one."""
        return float(self.megabits * 1e6 / 8 * FASTER * MODEL_BYTES / REAL["message_bytes"] / self.slowdown)

    def __str__(self) -> str:
        speed = f"{self.megabits // 1000} Gbit/s" if self.megabits >= 1000 else f"{self.megabits} Mbit/s"
        return speed + " with kills" * self.kills + f" at 1/{self.slowdown} pace" * (self.slowdown > 1)


def link_factor(rank: int | None) -> float:
    """PowerSGD sends a larger share of our narrow model than of the real one, so its links are that much faster."""
    if rank is None:
        return 1.0
    with torch.device("meta"):
        models = new_model(), build(REAL["network"], "cost.network")
    layers = (placed(Layer("", each.shape, embeds=False) for each in model.parameters()) for model in models)
    ours, real = map(PowerSGD(rank).share_by_shape, layers)
    return ours / real


LINKS = Links(1000), Links(100), Links(10_000), Links(1000, kills=True)
PLAIN = Choice()


@dataclass(frozen=True)
class Entry:
    """A contestant with its settings. For torch and torchft, `choice` is our method that does the same."""

    contestant: str
    lr: float
    choice: Choice = PLAIN
    accumulation: int = 1

    @property
    def workers(self) -> int:
        return 1 if self.contestant == ALONE else WORKERS

    @property
    def period(self) -> int:
        return self.choice.period or self.accumulation

    @property
    def settings(self) -> str:
        words = [word.replace("algorithm.", "") for word in self.choice.words if word != "algorithm=allreduce"]
        return " ".join([f"lr={self.lr:g}", *[f"accumulation={self.accumulation}"] * (self.accumulation > 1), *words])


@dataclass(frozen=True)
class Run:
    entry: Entry
    steps: int
    seed: int = TUNING_SEED
    links: Links | None = None  # without them, only the loss counts, and the run is as fast as it can be

    @property
    def kills(self) -> bool:
        return self.links is not None and self.links.kills


def entries(contestant: str, lr: float = 0.001) -> list[Entry]:
    """Return the eight settings that a contestant tries. Pass one machine's best rate for the others."""

    def diloco(period: int, momentum: float, overlap: int | None = None, **more: Any) -> Entry:
        choice = Choice("streaming_diloco" if overlap else "diloco", None, None, period, overlap, 0.7, momentum)
        return Entry(contestant, lr, replace(choice, **more))

    def grid(factors: tuple[float, ...], choices: list[Choice], accumulations: tuple[int, ...]) -> list[Entry]:
        return [Entry(contestant, *each) for each in product([lr * k for k in factors], choices, accumulations)]

    def thin(*ranks: int) -> list[Choice]:
        return [Choice(compression="power_sgd", rank=rank) for rank in ranks]

    return {
        ALONE: [*grid((0.5, 1, 2, 4), [PLAIN], (1,)), *grid((2, 4), [PLAIN], (2, 4))],
        DDP: [*grid((2,), [PLAIN], (1, 2, 4, 8, 16)), *grid((1,), [PLAIN], (1, 2, 4))],
        POWER_SGD: [*grid((2,), thin(1, 4), (1, 2, 4)), *grid((2,), thin(16), (1,)), *grid((1,), thin(4), (1,))],
        TORCHFT: [
            *(diloco(period, 0.8, period // 2 - 1) for period in (4, 16, 32, 128)),
            *(replace(diloco(period, 0.5, period // 2 - 1), lr=2 * lr) for period in (4, 16)),
            *(diloco(period, momentum) for period, momentum in ((8, 0.5), (32, 0.8))),
        ],
        FIXED: [
            *grid((2,), [Choice(compression="int8")], (1,)),
            *(diloco(period, 0.8, period // 2, compression="int4") for period in (4, 8, 32)),
            diloco(4, 0.5, 2, compression="int4"),
            diloco(8, 0.5, compression="int4"),
            *grid((2,), [Choice("sparseloco", "sparse_2bit", period=4, one_in=each) for each in (64, 16)], (1,)),
        ],
    }[contestant]
