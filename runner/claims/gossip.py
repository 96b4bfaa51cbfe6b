"""The claims of Jin et al. 2016 (arXiv 1611.04581), and our own tests of its motives: `server` and `failures`."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from distsgd.runner.claims.answers import Answer, Effect, listed, longer, positive, under_each_cost
from distsgd.runner.claims.assumptions import (
    CLUSTERS,
    IDEAL,
    LINKS,
    NCCL,
    NO_OVERLAP,
    NOISE,
    OVERLAP,
    SLEEPING,
    Conditions,
    Named,
)
from distsgd.runner.claims.evidence import Evidence, Values, by_seed
from distsgd.runner.claims.paired import higher

FEW, MANY = 8, 128
METHODS: Named = {
    "allreduce": {"algorithm": "allreduce"},
    "elastic (tau=1)": {"algorithm": "eamsgd", "algorithm__tau": 1},
    "elastic (tau=10)": {"algorithm": "eamsgd", "algorithm__tau": 10},
    "push": {"algorithm": "gossip_push"},
    "pull": {"algorithm": "gossip_pull"},
}
LEADING = {FEW: ["elastic (tau=10)"], 16: ["push", "elastic (tau=10)"], 32: ["pull"]}  # the fastest first
AT_FIRST_RATE = 1 / 3  # of a run
TRAINED: Conditions = {"problem": "supervised", "dataset__train_samples": 30720}  # by gossip/error_against_time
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


def _trained(name: str, nodes: int) -> Conditions:
    return TRAINED | METHODS[name] | {"nodes": nodes}


def _ahead(evidence: Evidence, pair: Sequence[str], nodes: int) -> Answer:
    """Test whether the first method has the higher top-1 over time, until the rate of either drops."""
    sides = {name: _trained(name, nodes) for name in pair}
    whole_s = min(min(evidence.measured("training_time_s", **side).of.values()) for side in sides.values())
    heights = {name: evidence.height_until(AT_FIRST_RATE * whole_s, **side) for name, side in sides.items()}
    answer = higher(heights, f"{' against '.join(pair)}, {nodes} nodes")
    return replace(answer, numbers=f"{AT_FIRST_RATE * whole_s:.1f} s: {answer.numbers}")


def small(evidence: Evidence) -> Iterator[Answer]:
    """Until the rate first drops, the paper's leading methods have a higher top-1 than allreduce, averaged over time.

    They are elastic averaging with tau=10 on 8 and 16 nodes, push on 16, and pull on 32. The paper's ranking of elastic
    averaging and push is shown too. An MLP trains for 12 epochs, and all methods have one learning rate.
    """
    for nodes, names in LEADING.items():
        yield from (_ahead(evidence, (name, "allreduce"), nodes) for name in names)
    for nodes, ranking in {FEW: ["elastic (tau=10)", "push"], 16: LEADING[16]}.items():
        yield replace(_ahead(evidence, ranking, nodes), beside=True)


def large(evidence: Evidence) -> Iterator[Answer]:
    """At 32, 64 and 128 nodes, allreduce ends with a higher top-1 than pull, after the rate has dropped twice.

    The paper also finds that pull has shorter iterations, which is shown too. An MLP trains for 12 epochs, and both
    methods have one learning rate.
    """
    for nodes in (32, 64, MANY):
        sides = {name: _trained(name, nodes) for name in ("allreduce", "pull")}
        yield higher({name: evidence.measured("top1", **side) for name, side in sides.items()}, f"{nodes} nodes")
        times = {name: evidence.measured("iteration_time_s", **side) for name, side in sides.items()}
        saved = (times["allreduce"] - times["pull"]).of.values()
        part, numbers = f"{nodes} nodes, pull has shorter iterations", listed(times, ".1f", 1000, "ms")
        yield Answer(positive(saved), numbers, len(saved), part, beside=True)


def elastic(evidence: Evidence) -> Iterator[Answer]:
    """At 16 nodes, elastic averaging with tau=1 and 10 ends with a higher validation loss than allreduce and push.

    An MLP trains for 12 epochs, and all methods have one learning rate.
    """
    for pair in itertools.product(("elastic (tau=1)", "elastic (tau=10)"), ("allreduce", "push")):
        losses = {name: evidence.measured("loss", **_trained(name, 16)) for name in pair}
        excess = losses[pair[0]] - losses[pair[1]]
        effects = (Effect.of("the loss is {} higher", excess, digits=3),)
        numbers, part = listed(losses, ".3f"), " against ".join(pair)
        yield Answer(positive(excess.of.values()), numbers, len(excess.of), part, effects=effects)
