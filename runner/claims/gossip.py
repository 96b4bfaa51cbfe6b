"""The claims of Jin et al. 2016 (arXiv 1611.04581)."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from distsgd.runner.claims.answers import Answer, Effect, longer, positive, under_each_cost
from distsgd.runner.claims.assumptions import (
    CLUSTERS,
    GPU_ALONE,
    IDEAL,
    LINKS,
    NCCL,
    NO_OVERLAP,
    NOISE,
    OVERLAP,
    SLEEPING,
    STRAGGLER,
    SYSTEM_OF_2019,
    Conditions,
    Named,
)
from distsgd.runner.claims.evidence import Evidence, Values, by_seed
from distsgd.runner.claims.paired import higher
from distsgd.runner.claims.plateau import LONG, SHORT, on_plateau

FEW, SEVERAL, MANY = 8, 32, 128
SIZES = (FEW, 16, SEVERAL, MANY)
ASYNCHRONOUS = ("easgd", "gossip_pull", "gossip_push")
TRAINED_ON = {  # asynchronous methods learn differently on each cluster, and with each cost
    SYSTEM_OF_2019: NO_OVERLAP | OVERLAP | LINKS | STRAGGLER,
    GPU_ALONE: NO_OVERLAP | OVERLAP | NCCL,
}
OWN: Conditions = {"sampling": "shard_with_replacement"}
SHARED: Conditions = {"sampling": "global_batches"}
SHARING: Named = {f"own mini-batches, {name}": cluster for name, cluster in NO_OVERLAP.items()} | {
    f"shared mini-batches, {name}": cluster | SHARED
    for name, cluster in (NO_OVERLAP | OVERLAP | LINKS | NCCL | NOISE).items()  # STRAGGLER is among the faults
}
AWAY = "1 worker of 16 away for 30 s"
FAULTS: Named = {
    "1 worker of 16 always 4 times slower": {"cluster__compute__slow": {3: 4.0}, "failures__plan": []},
    "1 worker of 16 sleeps 0 to 0.3 s after each gradient": SLEEPING | {"failures__plan": []},
    AWAY: {"failures__timeout_s": 120},  # only these runs wait so long
}


def _method(name: str, cluster: Conditions) -> Conditions:
    """Select a method on a cluster. Only allreduce can overlap communication with the backward pass."""
    wanted = IDEAL | {"algorithm": name} | cluster
    if name != "allreduce":
        del wanted["cost__overlap_backward"]
    return wanted


def _timed(evidence: Evidence, name: str, cluster: Conditions, metric: str = "iteration_time_s", **more: Any) -> Values:
    return evidence.measured(metric, problem="none", **_method(name, cluster) | more)


@under_each_cost
def server(evidence: Evidence, cases: Named = CLUSTERS) -> Iterator[Answer]:
    """From 8 to 128 nodes, the time per iteration grows by a larger factor with a server than without one.

    All methods communicate at every step.
    """
    for assumption, cluster in cases.items():
        factors = {
            name: _timed(evidence, name, cluster, nodes=MANY) / _timed(evidence, name, cluster, nodes=FEW)
            for name in ("easgd", "async_sgd", "gossip_pull", "allreduce")
        }
        seen = by_seed(*factors.values()).values()
        more = [min(easgd, async_sgd) - max(gossip, allreduce) for easgd, async_sgd, gossip, allreduce in seen]
        words = 2 * ["128 nodes take {} times as long as 8 with a server"] + 2 * ["{} without"]
        effects = tuple(Effect.of(*each, digits=1) for each in zip(words, factors.values(), strict=True))
        yield Answer(positive(more), longer(factors), len(more), assumption=assumption, effects=effects)


@under_each_cost
def failures(evidence: Evidence, cases: Named = SHARING) -> Iterator[Answer]:
    """One slow or absent worker slows down allreduce by a larger factor than it slows down either gossip method.

    The measure is the time per iteration, averaged over workers. The time until the last worker finishes is shown too.
    It does not count, because the authors' workers have no fixed number of steps. An absent worker is checked with
    shared mini-batches: otherwise it skips the ones it missed and delays nobody.
    """
    for what in FAULTS:
        for where, cluster in cases.items():
            cluster = OWN | cluster | (SHARED if what == AWAY else {})
            yield _slowdown(evidence, what, where, cluster, "iteration_time_s")
            if cluster["sampling"] == OWN["sampling"]:
                where += ", until the last worker finishes"
                yield replace(_slowdown(evidence, what, where, cluster, "training_time_s"), beside=True)


def _slowdown(evidence: Evidence, fault: str, where: str, cluster: Conditions, metric: str) -> Answer:
    usual: Conditions = {"nodes": 16, "cluster__compute__slow": None}
    factors = {
        name: _timed(evidence, name, cluster, metric, **usual | FAULTS[fault])
        / _timed(evidence, name, cluster, metric, **usual, failures__plan=[])
        for name in ("allreduce", "gossip_pull", "gossip_push")
    }
    more = [allreduce - max(gossip) for allreduce, *gossip in by_seed(*factors.values()).values()]
    words = "AllReduce takes {} times as long", "gossip {}", "gossip {}"
    effects = tuple(map(Effect.of, words, factors.values()))
    return Answer(positive(more), longer(factors), len(more), fault, where, effects=effects)


def _ahead(
    evidence: Evidence, pairs: Sequence[tuple[str, str]], cases: Named | None, sizes: Sequence[int], runs: Conditions
) -> Iterator[Answer]:
    """Test whether the top-1 curve over time of each pair's first method is above that of its second."""
    clusters = cases or TRAINED_ON[evidence.cost]
    for pair, (assumption, cluster), nodes in itertools.product(pairs, clusters.items(), sizes):
        sides = {name: runs | _method(name, cluster) | {"nodes": nodes} for name in pair}
        seconds = min(min(evidence.measured("training_time_s", **side).of.values()) for side in sides.values())
        heights = {name: evidence.height_until(seconds, **side) for name, side in sides.items()}
        part = f"{' against '.join(pair)}, {nodes} nodes"
        answers = [higher(heights, part, assumption)]
        if runs == LONG:
            answers.append(on_plateau(evidence, sides, part, assumption, seconds))
        yield from (replace(each, numbers=f"{seconds:.1f} s: {each.numbers}") for each in answers)


@under_each_cost
def small(evidence: Evidence, cases: Named | None = None, sizes: Sequence[int] = SIZES[:-1]) -> Iterator[Answer]:
    """At 8, 16 and 32 nodes, each asynchronous method has a higher top-1 than allreduce, averaged over the same time.

    That time ends when the faster of the two finishes. A convolutional network trains for 1,000 steps. Notes on the
    paper restrict the claim to a large step size, so each method keeps its own tuned learning rate throughout. The last
    quarter is shown too. Other clusters are tried only with an MLP and 240 steps.
    """
    pairs = [(name, "allreduce") for name in ASYNCHRONOUS]
    return _ahead(evidence, pairs, cases, sizes, LONG if cases else SHORT)


@under_each_cost
def large(evidence: Evidence, cases: Named | None = None, sizes: Sequence[int] = (MANY,)) -> Iterator[Answer]:
    """At 128 nodes, allreduce has a higher top-1 than each asynchronous method, averaged over the same time.

    That time ends when the faster of the two finishes. An MLP trains for 240 steps, and each method uses its own tuned
    learning rate.
    """
    return _ahead(evidence, [("allreduce", name) for name in ASYNCHRONOUS], cases, sizes, SHORT)
