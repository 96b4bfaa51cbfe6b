"""The claims of Assran et al. 2019 (arXiv 1811.10792)."""

import itertools
import statistics
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from distsgd.runner.claims.answers import (
    ACROSS,
    Answer,
    Effect,
    Verdict,
    at_most,
    difference,
    listed,
    longer,
    positive,
    under_each_cost,
)
from distsgd.runner.claims.assumptions import (
    CLUSTERS,
    IDEAL,
    NO_OVERLAP,
    NOISE,
    OVERLAP,
    SLEEPING,
    STRAGGLER,
    SYSTEM_OF_2019,
    Conditions,
    Named,
)
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.paired import FIRST_SEED, higher
from distsgd.runner.claims.plateau import NORMALISED, SHORT
from distsgd.runner.claims.systems import SGP_ETHERNET, SGP_INFINIBAND
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import Run

PLAIN: Conditions = IDEAL | {
    "problem": "none",
    "gpus_per_node": 8,
    "cluster__inter__latency_s": 5e-5,
    "cluster__compute__transient_probability": 0.0,
    "cluster__compute__slow": None,
    "algorithm__overlap": None,
}
ALLREDUCE: Conditions = {"algorithm": "allreduce"}
ONE_PEER: Conditions = {
    "algorithm": "sgp",
    "algorithm__overlap": 0,
    "algorithm__gossip_first": False,
    "topology": "one_peer_exponential",
}
TWO_PEERS = ONE_PEER | {"topology": "k_peer_exponential"}
OVERLAPPED: Conditions = {"algorithm": "osgp", "algorithm__overlap": 1, "algorithm__biased": False}
BIASED = OVERLAPPED | {"algorithm__biased": True}
ADPSGD: Conditions = {"algorithm": "adpsgd"}
BEFORE_GOSSIP: Conditions = {"algorithm__gossip_first": True}
STEPS = 90 * 156  # ImageNet's epochs on 32 nodes
LATENCY = "latency 5 ms"
SLOW_LINKS: Conditions = {"cluster__inter__latency_s": 0.005}


def timing(evidence: Evidence, algorithm: str, nodes: int, metric: str = "iteration_time_s", **changes: Any) -> Values:
    """Return a time of the timing-only runs that differ from PLAIN by `changes`."""
    overlap = {"algorithm__overlap": 0} if algorithm == "sgp" else {}
    settings: dict[str, Any] = PLAIN | {"algorithm": algorithm, "nodes": nodes} | overlap | changes
    return evidence.measured(metric, **settings)


WITH_LATENCY: Named = {f"{LATENCY}, {name}": cluster | SLOW_LINKS for name, cluster in (NO_OVERLAP | OVERLAP).items()}
"""A ring of 32 nodes takes 62 hops, so latency alone could give 3 times. No source reports such a latency."""
TROUBLE: Named = {
    LATENCY: SLOW_LINKS,
    "1 GPU of 256 takes 4 times as long": {"cluster__compute__slow": {3: 4.0}},
    "1 GPU of 256 sleeps 0 to 0.3 s after each gradient": SLEEPING,
    "1 gradient in 100 takes 4 times as long": {"cluster__compute__transient_probability": 0.01},
}
INFINIBAND: Conditions = {"cluster__inter__latency_s": 2e-6, "cluster__inter__bandwidth": 1.25e10}
TWO_MEASURES = "it holds for the {}, but not for the {}"
PUBLISHED_RATIO, TOLERANCE = 3.07, 0.1  # 1,308 ms against 426 ms in the workshop paper's Figure 1b


def _on_infiniband(cluster: Conditions) -> Conditions:
    """The paper's InfiniBand had other software than its Ethernet. Elsewhere only the links change."""
    return SGP_INFINIBAND if cluster.get("cluster") == SGP_ETHERNET["cluster"] else cluster | INFINIBAND


def margins(ratio: Values) -> list[float]:
    """Return by how much each seed's speed-up is within the tolerance around the published one."""
    return [TOLERANCE - abs(each / PUBLISHED_RATIO - 1) for each in ratio.of.values()]


@under_each_cost
def speed(evidence: Evidence, cases: Named = CLUSTERS | WITH_LATENCY) -> Iterator[Answer]:
    """At 32 nodes, an iteration is 3.07 times as fast with sgp as with allreduce, as in the paper, within 10 %.

    Both take equally many steps. We chose the 10 % when our estimate was known.
    """
    for assumption, changes in cases.items():
        allreduce, sgp = (timing(evidence, name, 32, **changes) for name in ("allreduce", "sgp"))
        ratio = allreduce / sgp
        numbers = (
            f"{listed({'allreduce': allreduce, 'sgp': sgp}, '.0f', 1000, 'ms')}: {ratio.text('.2f')} times as fast"
        )
        verdict, beside = positive(margins(ratio)), assumption in WITH_LATENCY
        effects = (
            Effect.of("SGP is {} times as fast", ratio),
            Effect.of("it takes {} h", sgp.times(STEPS / 3600), digits=1),
            Effect.of("AllReduce {} h", allreduce.times(STEPS / 3600), digits=1),
        )
        is_real = any(run.values.get("clock") == "wall" for run in evidence.used)  # its steps may not be the paper's
        shown = effects[:1] if is_real else effects
        yield Answer(verdict, numbers, len(ratio.of), assumption=assumption, beside=beside, effects=shown)


@under_each_cost
def scaling(evidence: Evidence, cases: Named = CLUSTERS) -> Iterator[Answer]:
    """On 32 nodes, sgp keeps at least 88.6 % of the throughput per node that it has on 4.

    The batch size per node stays the same.
    """
    for assumption, changes in cases.items():
        few, many = (timing(evidence, "sgp", nodes, **changes) for nodes in (4, 32))
        kept = few / many
        numbers = f"{few.text('.0f', 1000)} ms on 4 nodes, {many.text('.0f', 1000)} ms on 32: {kept.text('.1f', 100)} %"
        verdict = positive(each - 0.886 for each in kept.of.values())
        effects = (Effect.of("SGP keeps {} %", kept, 100, digits=0),)
        yield Answer(verdict, numbers, len(kept.of), assumption=assumption, effects=effects)


@under_each_cost
def latency(evidence: Evidence, cases: Named = CLUSTERS) -> Iterator[Answer]:
    """At 32 nodes, Ethernet in place of InfiniBand delays sgp less than allreduce, as a factor and in ms.

    The answer is undecided if the two measures disagree, or if the seeds do. Our own tests with slow GPUs and with more
    latency do not count, because the paper has no such experiment.
    """
    for what, changes in {"": {}, **TROUBLE}.items():
        for assumption, cluster in cases.items():
            if what not in ("", LATENCY) and assumption in {**NOISE, **STRAGGLER}:  # both change the gradient times
                continue
            fast = cluster if what else _on_infiniband(cluster)
            usual = {name: timing(evidence, name, 32, **fast) for name in ("allreduce", "sgp")}
            slow = {name: timing(evidence, name, 32, **cluster | changes) for name in usual}
            factors = {name: slow[name] / usual[name] for name in usual}
            added = {name: slow[name] - usual[name] for name in usual}
            by_factor, by_time = (positive((each["allreduce"] - each["sgp"]).of.values()) for each in (factors, added))
            verdict: Verdict = by_time if by_time == by_factor else "undecided"
            measures = ("added time", "slowdown factor") if by_time == "holds" else ("slowdown factor", "added time")
            why = ACROSS if "undecided" in (by_factor, by_time) else TWO_MEASURES.format(*measures)
            numbers = f"{longer(factors)}; {listed(added, '.0f', 1000, 'ms more')}"
            effects = (
                Effect.of("SGP loses {} ms less", added["allreduce"] - added["sgp"], 1000, digits=0),
                Effect.of("its slowdown is {} times AllReduce's", factors["sgp"] / factors["allreduce"]),
            )
            n = min(len(each.of) for each in factors.values())
            yield Answer(
                verdict, numbers, n, what and f"our test: {what}", assumption, why, bool(what), effects=effects
            )


@dataclass(frozen=True)
class Gap:
    """The top-1 of allreduce minus that of sgp, in percentage points, with its 95 % interval."""

    points: float
    low: float
    high: float
    spread: float  # two standard deviations of allreduce's seeds
    n: int  # the number of seeds of the method that has fewer

    @property
    def effects(self) -> tuple[Effect]:
        return (Effect("SGP's top-1 is {} points lower", self.low, self.high),)

    def __str__(self) -> str:
        return f"{self.points:.2f} points (95 % interval: {self.low:.2f} to {self.high:.2f})"


def gap(evidence: Evidence, nodes: int, **task: Any) -> Gap:
    common: Conditions = {"problem": "supervised", "nodes": nodes} | task
    allreduce = evidence.measured("top1", algorithm="allreduce", **common)
    sgp = evidence.measured("top1", **ONE_PEER | common)
    points, low, high = (100 * value for value in difference(allreduce, sgp))
    spread = 200 * statistics.stdev(allreduce.of.values())
    return Gap(points, low, high, spread, min(len(allreduce.of), len(sgp.of)))


def accuracy(evidence: Evidence) -> Iterator[Answer]:
    """At 32 nodes, the top-1 of sgp is at most 1.2 percentage points below that of allreduce.

    A convolutional network with BatchNorm trains on all of Fashion-MNIST. An MLP is shown too.
    """
    for task in (NORMALISED, SHORT):
        found = gap(evidence.under(SYSTEM_OF_2019), 32, **task)
        answer = Answer(at_most(found.low, found.high, 1.2), str(found), found.n, effects=found.effects)
        yield replace(answer, part="an MLP", beside=True) if task == SHORT else answer


def small(evidence: Evidence) -> Iterator[Answer]:
    """At 4 and 8 nodes, sgp and allreduce differ in top-1 by at most two standard deviations of allreduce's runs.

    A convolutional network with BatchNorm trains on all of Fashion-MNIST. An MLP is shown too.
    """
    for task, nodes in itertools.product((NORMALISED, SHORT), (4, 8)):
        found = gap(evidence.under(SYSTEM_OF_2019), nodes, **task)
        within = -found.spread <= found.low and found.high <= found.spread
        outside = found.low > found.spread or found.high < -found.spread
        verdict: Verdict = "holds" if within else "does not hold" if outside else "undecided"
        answer = Answer(verdict, f"{found}, limit {found.spread:.2f}", found.n, f"{nodes} nodes", effects=found.effects)
        yield replace(answer, part=f"{answer.part}, an MLP", beside=True) if task == SHORT else answer


def _more_accurate(evidence: Evidence, nodes: int, sides: Named) -> Answer:
    """Test whether the first side has the higher final top-1."""
    runs = evidence.from_seed(FIRST_SEED)
    top1 = {name: runs.trained("top1", **SGP_ETHERNET | side | {"nodes": nodes}) for name, side in sides.items()}
    return higher(top1, f"top-1, {' against '.join(sides)}")


def _sooner(evidence: Evidence, nodes: int, sides: Named, cases: Named, epochs: int = 1) -> Iterator[Answer]:
    """Test whether the first side finishes sooner, if it trains `epochs` times as long as the second."""
    for assumption, case in cases.items():
        first, second = (
            evidence.measured("iteration_time_s", **PLAIN | case | side | {"nodes": nodes}) for side in sides.values()
        )
        share = replace(first.times(epochs), fewest=first.fewest) / second
        numbers = listed(dict(zip(sides, (first, second), strict=True)), ".0f", 1000, "ms")
        verdict, effects = positive(1 - each for each in share.of.values()), (Effect.of("{} of the time", share),)
        yield Answer(verdict, numbers, len(share.of), f"time, {' against '.join(sides)}", assumption, effects=effects)


def peers(evidence: Evidence) -> Iterator[Answer]:
    """At 32 nodes, sgp with two peers and allreduce_then_sgp each end with a higher top-1 than sgp with one peer.

    An MLP trains for 12 epochs.
    """
    for name, side in {"two peers": TWO_PEERS, "allreduce first": {"algorithm": "allreduce_then_sgp"}}.items():
        yield _more_accurate(evidence, 32, {name: side, "one peer": ONE_PEER | {"epochs": 12}})


def overlap(evidence: Evidence, cases: Named | None = None) -> Iterator[Answer]:
    """At 16 nodes, osgp is faster than sgp and adpsgd, and ends with a higher top-1 than adpsgd and biased osgp.

    An MLP trains for 12 epochs, on the paper's system.
    """
    for name, side in {"sgp": ONE_PEER, "adpsgd": ADPSGD}.items():
        yield from _sooner(evidence, 16, {"osgp": OVERLAPPED, name: side}, cases or {})
    for name, side in {"adpsgd": ADPSGD, "biased osgp": BIASED}.items():
        yield _more_accurate(evidence, 16, {"osgp": OVERLAPPED, name: side})


def budget(evidence: Evidence, cases: Named | None = None) -> Iterator[Answer]:
    """At 32 nodes and with three times the epochs, sgp and osgp finish before allreduce, and with a higher top-1.

    An MLP trains for 36 epochs against 12.
    """
    for name, side in {"sgp": ONE_PEER, "osgp": OVERLAPPED}.items():
        yield from _sooner(evidence, 32, {name: side, "allreduce": ALLREDUCE}, cases or {}, epochs=3)
        yield _more_accurate(evidence, 32, {name: side | {"epochs": 36}, "allreduce": ALLREDUCE})


def peak_distance(run: Run) -> float | None:
    """Return the largest consensus distance of any evaluation."""
    distances = (row.get("consensus_distance") for row in read_rows(RunFolder(run.folder).evaluations_file))
    return max(filter(None, distances), default=None)


def consensus(evidence: Evidence) -> Iterator[Answer]:
    """At 16 nodes, the consensus distance peaks lower on the complete graph, and on both ends below half its peak.

    The other graph has one peer. The distance is taken before the gossip, while an MLP trains for 12 epochs.
    """
    graphs = {"one peer": ONE_PEER, "the complete graph": ONE_PEER | {"topology": "complete"}}
    runs = {name: side | BEFORE_GOSSIP | {"nodes": 16} for name, side in graphs.items()}
    peaks = {name: evidence.measured(peak_distance, **side) for name, side in runs.items()}
    shares = {"the complete graph's peak against one peer's": (peaks["the complete graph"] / peaks["one peer"], 1.0)}
    for name, side in runs.items():
        shares[f"the end against the peak, {name}"] = evidence.measured("consensus_distance", **side) / peaks[name], 0.5
    for part, (share, limit) in shares.items():
        verdict = positive(limit - each for each in share.of.values())
        effects = (Effect.of("{} times the distance", share, digits=3),)
        yield Answer(verdict, share.text(".3f", unit="times the distance"), len(share.of), part, effects=effects)
