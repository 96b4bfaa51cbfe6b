"""The methods that the benchmark compares."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, NamedTuple
from unittest.mock import patch

from distsgd.algorithms.sparseloco import RELEASED
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.choosing import SPARSE, Choice, Facts
from distsgd.own_loop.auto import chooser, facts
from distsgd.own_loop.auto.links import Link
from distsgd.own_loop.worker import LoopWorker
from suite.loop import End, train
from suite.parts import Training

STEP_S, LATENCY_S, CODEC_S = 0.3, 0.001, 0.006  # what "auto" is told: about GPT 125M on an A100


class Way(NamedTuple):
    name: str
    arguments: dict[str, Any]
    link: int = 0  # for "auto": a plain all-reduce takes as long as so many steps


ALL_REDUCE = Way("AllReduce", {"method": "allreduce"})
OTHERS = (
    ALL_REDUCE,
    Way("DiLoCo", {"method": "diloco", "period": 8, "outer_momentum": 0.5}),
    Way("PowerSGD", {"method": "allreduce", "compression": {"name": "power_sgd", "rank": 4}}),
)
EARLIER = Way("earlier rule", {"method": "sparseloco", **RELEASED})
BESIDE = (*OTHERS, EARLIER)
OURS = (
    Way("sparseloco", {"method": "sparseloco"}),
    Way("auto, 14", {"method": "auto"}, link=14),
    Way("auto, 140", {"method": "auto"}, link=140),
)


STUDIED = (  # on the tuned half, for the rules of "auto"
    *(
        Choice("sparseloco", SPARSE, period=period, one_in=one_in)
        for period, densities in {2: (64,), 4: (64, 16), 8: (64, 16), 16: (64,), 32: (64, 8)}.items()
        for one_in in densities
    ),
    *(Choice("local_sgd", period=period) for period in (2, 8, 32)),
    *(Choice("diloco", period=period, outer_lr=0.7, outer_momentum=0.5) for period in (8, 32)),
    Choice(compression="power_sgd", rank=4),
)


def way_of(choice: Choice) -> Way:
    return Way(" ".join(choice.words), {"method": choice.method, **choice.arguments})


def train_with(way: Way, training: Training, lr: float, seed: int) -> End:
    """All processes of a group call this."""
    if not way.link:
        return train(training, lr, seed, way.arguments)
    with _measuring(way.link):
        return train(training, lr, seed, way.arguments | {"total_steps": training.steps})


@contextmanager
def _measuring(link: int) -> Iterator[None]:
    """Give "auto" fixed times in place of this machine's, so that a seed always gives the same run."""

    def measure_link(worker: LoopWorker, nbytes: int, enough_s: float) -> Link:
        return Link(LATENCY_S, all_reduce_bytes(nbytes, worker.size) / (link * STEP_S), worker.size)

    def with_steps(known: Facts, *_: object) -> Facts:
        return replace(known, step_s=STEP_S)

    def with_costs(known: Facts, worker: LoopWorker) -> Facts:
        return replace(known, codec_s=dict.fromkeys(timed(known, worker).codec_s, CODEC_S))

    timed = facts.with_costs
    with (
        patch.object(chooser, "measure_link", measure_link),
        patch.multiple(facts, with_steps=with_steps, with_costs=with_costs),
    ):
        yield
