"""The claims of Douillard et al. 2023 (arXiv 2311.08105) at the virtual scale."""

from collections.abc import Iterator
from functools import partial
from typing import Any

from distsgd.runner.claims.answers import Answer, as_list, listed, positive
from distsgd.runner.claims.assumptions import Conditions
from distsgd.runner.claims.evidence import Evidence, Values

TOLERANCE = 0.01
"""A loss this much higher counts as equal. The paper calls 2.9 % more perplexity at 15 mild (H = 1,000 against 50),
which is 1.1 % of the loss. Unlike perplexities, relative losses can be compared across tokenizers."""
SYNCHRONOUS: Conditions = {"algorithm": "allreduce", "nodes": 8, "sampling": "global_batches", "steps": 640}
DILOCO = SYNCHRONOUS | {
    "algorithm": "allreduce_then_diloco",
    "algorithm__then__period": 20,
    "algorithm__then__dropped": 0.0,
    "algorithm__then__present": None,
    "algorithm__then__nesterov": True,
    "algorithm__then__outer_beta2": None,
    "failures__plan": [],
}


def loss(evidence: Evidence, seeds: int = 3, **differs: Any) -> Values:
    """Return DiLoCo's held-out loss in nats per byte. `differs` changes its settings."""
    return evidence.trained("loss", seeds=seeds, **DILOCO | differs)


def synchronous_loss(evidence: Evidence, seeds: int = 3, **differs: Any) -> Values:
    return evidence.trained("loss", seeds=seeds, **SYNCHRONOUS | differs)


def _no_worse(losses: dict[str, Values], part: str = "") -> Answer:
    first, second = losses.values()
    ratio = first / second
    numbers = f"{listed(losses, '.3f')} nats per byte: {ratio.text('.3f')} times"
    return Answer(positive(1 + TOLERANCE - each for each in ratio.of.values()), numbers, len(ratio.of), part)


@as_list
def synchronous(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss (H=10, 48 outer steps) <= 1.01 times AllReduce's; with H=500 it sends 500 times less, within 1 %.

    Both have 8 workers and begin with the same synchronous steps. H=10 was the best value tried; H=500 does not fit
    into the remaining 480 steps.
    """
    diloco = loss(evidence, algorithm__then__period=10)
    yield _no_worse({"diloco": diloco, "allreduce": synchronous_loss(evidence)}, "loss")
    sent = partial(evidence.measured, "bytes_sent", problem="none", cluster__inter__bandwidth=1.25e8)
    ratio = sent(algorithm="allreduce") / sent(algorithm="diloco", algorithm__period=500)
    verdict = positive(0.01 - abs(each / 500 - 1) for each in ratio.of.values())
    yield Answer(verdict, f"{ratio.text('.0f')} times less", len(ratio.of), "communication")


@as_list
def data(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss with one Shakespeare play per worker <= 1.01 times its loss with shuffled data."""
    yield _no_worse({"one play each": loss(evidence, sampling="by_label"), "shuffled": loss(evidence)})


@as_list
def elastic(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss with half of the outer gradients dropped <= 1.01 times its loss with none dropped.

    Also, if 4 of 8 workers leave and return halfway, the loss is lower than if they stay away.
    """
    losses = {"half dropped": loss(evidence, algorithm__then__dropped=0.5), "none": loss(evidence)}
    yield _no_worse(losses, "dropped outer gradients")
    leave = {"node": [4, 5, 6, 7], "dies_at_s": 279}
    away, back = (loss(evidence, failures__plan=[event]) for event in (leave, leave | {"returns_at_s": 304}))
    gains = (away - back).of.values()
    numbers = f"4 workers {away.text('.3f')}, back to 8 {back.text('.3f')} nats per byte"
    yield Answer(positive(gains), numbers, len(gains), "workers that join")
