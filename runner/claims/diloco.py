"""The claims of Douillard et al. 2023 (arXiv 2311.08105)."""

from collections.abc import Iterator
from functools import partial
from typing import Any

from distsgd.runner.claims.answers import Answer, Effect, positive
from distsgd.runner.claims.assumptions import Conditions
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.paired import FIRST_SEED, no_worse

TOLERANCE = 0.01
"""A loss up to 1 % higher counts as equal. The paper calls it mild that H = 1,000 has 2.9 % more perplexity than
H = 50. At its perplexity of 15, that is 1.1 % more loss. Relative losses can be compared across tokenizers."""
SYNCHRONOUS: Conditions = {"algorithm": "allreduce", "nodes": 8, "sampling": "global_batches", "steps": 640}
DILOCO: dict[str, Any] = SYNCHRONOUS | {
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


def synchronous(evidence: Evidence) -> Iterator[Answer]:
    """With H=10 inner steps per outer step, DiLoCo's loss is at most 1 % above AllReduce's.

    With H=500 it sends 500 times less, within 1 %. Both have 8 workers and begin with the same synchronous steps. The
    remaining 480 steps are too few for H=500, so the loss is checked with H=10, the best value tried.
    """
    fresh = evidence.from_seed(FIRST_SEED)
    losses = {"diloco": loss(fresh, algorithm__then__period=10), "allreduce": synchronous_loss(fresh)}
    yield no_worse(losses, TOLERANCE, "loss")
    sent = partial(evidence.measured, "bytes_sent", problem="none", cluster__inter__bandwidth=1.25e8)
    ratio = sent(algorithm="allreduce") / sent(algorithm="diloco", algorithm__period=500)
    verdict = positive(0.01 - abs(each / 500 - 1) for each in ratio.of.values())
    effect = Effect.of("DiLoCo sends {} times less", ratio, digits=0)
    yield Answer(verdict, str(effect), len(ratio.of), "communication", effects=(effect,))


def data(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss with one Shakespeare play per worker is at most 1 % above its loss with shuffled data."""
    fresh = evidence.from_seed(FIRST_SEED)
    yield no_worse({"one play each": loss(fresh, sampling="by_label"), "shuffled": loss(fresh)}, TOLERANCE)


def elastic(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss with half of the outer gradients dropped is at most 1 % above its loss with none dropped.

    Also, if 4 of 8 workers leave and return halfway, the loss is lower than if they stay away.
    """
    fresh = evidence.from_seed(FIRST_SEED)
    losses = {"half dropped": loss(fresh, algorithm__then__dropped=0.5), "none dropped": loss(fresh)}
    yield no_worse(losses, TOLERANCE, "dropped outer gradients")
    leave = {"node": [4, 5, 6, 7], "dies_at_s": 279}
    away, back = (loss(evidence, failures__plan=[event]) for event in (leave, leave | {"returns_at_s": 304}))
    yield _joining(away, back)


def _joining(away: Values, back: Values) -> Answer:
    gains = (away - back).of.values()
    numbers = f"{away.text('.3f')} nats per byte if they stay away, {back.text('.3f')} if they return"
    effect = Effect.of("the loss is {} % lower", (away - back) / away, 100)
    return Answer(positive(gains), numbers, len(gains), "workers that join", effects=(effect,))


def _at_full_size(evidence: Evidence, **differs: Any) -> Values:
    return loss(evidence, algorithm__then__period=500, **differs)


def synchronous_at_full_size(evidence: Evidence) -> Iterator[Answer]:
    """On 8 workers, DiLoCo's loss with one outer step in 500 steps is at most 1 % above AllReduce's."""
    yield no_worse({"diloco": _at_full_size(evidence), "allreduce": synchronous_loss(evidence)}, TOLERANCE)


def data_at_full_size(evidence: Evidence) -> Iterator[Answer]:
    """DiLoCo's loss with other documents on each of 8 workers is at most 1 % above its loss with shuffled data."""
    losses = {"own documents": _at_full_size(evidence, sampling="by_label"), "shuffled": _at_full_size(evidence)}
    yield no_worse(losses, TOLERANCE)


def elastic_at_full_size(evidence: Evidence) -> Iterator[Answer]:
    """Dropping half of DiLoCo's outer gradients raises its loss by at most 1 %, and 4 workers that join 4 lower it."""
    dropped = _at_full_size(evidence, algorithm__then__dropped=0.5)
    losses = {"half dropped": dropped, "none dropped": _at_full_size(evidence)}
    yield no_worse(losses, TOLERANCE, "dropped outer gradients")
    away = _at_full_size(evidence, algorithm__then__present=[[0, 4]])
    yield _joining(away, _at_full_size(evidence, algorithm__then__present=[[0, 4], [32000, 8]]))
