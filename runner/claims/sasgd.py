"""The claims of Cong, Bhardwaj, Feng 2017 (ICPP)."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace

from distsgd.runner.claims.answers import BETWEEN, Answer, Effect, listed, positive, smaller
from distsgd.runner.claims.assumptions import IDEAL_CLUSTER, LINKS, NCCL, NOISE, Conditions, Named
from distsgd.runner.claims.evidence import Evidence, Values, by_seed
from distsgd.runner.claims.paired import FIRST_SEED, higher
from distsgd.runner.claims.plateau import LONG, SHORT, on_plateau
from distsgd.runner.claims.systems import ONE_SERVER, SASGD_ENDS
from distsgd.runner.runs.run import Run

LEARNERS = 16
SIZES = (4, 8, LEARNERS)
METHODS = ("sasgd", "downpour", "eamsgd")
INTERVALS = (1, 50)
TARGETS = (0.75, 0.8, 0.82)  # top-1
ETHERNET, INFINIBAND = "10 Gbit/s Ethernet", "100 Gbit/s InfiniBand"
ASSUMPTIONS: Named = {ETHERNET: {}, **LINKS, **NCCL, **NOISE, INFINIBAND: {"cluster": "infiniband_100g"}}
"""The straggler that sleeps up to 0.3 s is left out, because a gradient takes only 5 ms here."""
USUAL: Conditions = IDEAL_CLUSTER | ONE_SERVER | {"cost__seconds_per_gradient": 0.005}


def _method(name: str, T: int, cluster: Conditions, nodes: int = LEARNERS) -> Conditions:
    """Select a method on a cluster. SASGD has no server to place."""
    keys = {"sasgd": ["T"], "downpour": ["n_push", "n_fetch"], "eamsgd": ["tau"]}[name]
    method = {"algorithm": name, "nodes": nodes} | {f"algorithm__{key}": T for key in keys}
    return USUAL | cluster | method | (ONE_SERVER if name == "sasgd" else {})


def _waits(evidence: Evidence, name: str, T: int, cluster: Conditions) -> Values:
    return evidence.measured(_wait_s, problem="none", **_method(name, T, cluster))


def amortise(evidence: Evidence, cases: Named = ASSUMPTIONS) -> Iterator[Answer]:
    """16 workers wait less per iteration if they combine their gradients every T=50 steps instead of every step.

    Ideally the wait shrinks to 1 / 50. It shrinks less if gradient times vary, because all wait for the slowest worker.
    """
    for assumption, cluster in cases.items():
        often, rarely = (_waits(evidence, "sasgd", T, cluster) for T in INTERVALS)
        ratio = often / rarely
        text = f"{often.text('.3f', 1000)} ms with T=1, {rarely.text('.4f', 1000)} ms with T=50"
        numbers = f"{text}, a ratio of 1 / {ratio.mean:.0f}"
        effects = (Effect.of("the wait is {} times shorter", ratio, digits=0),)
        verdict = positive((often - rarely).of.values())
        yield Answer(verdict, numbers, len(ratio.of), assumption=assumption, effects=effects)


def _wait_s(run: Run) -> float:
    """Return the seconds of waiting per iteration, averaged over workers."""
    values = run.values
    if values.get("clock") == "wall":  # the time per iteration leaves out the warm-up, and the totals do not
        return float(values["wait_s"] / values["iterations"])
    return float(values["iteration_time_s"] - (values["compute_s"] + values["data_s"]) / values["iterations"])


def better(evidence: Evidence, cases: Named = ASSUMPTIONS) -> Iterator[Answer]:
    """SASGD waits less than Downpour and EAMSGD, and has a higher top-1, averaged over the same epochs.

    All three have 16 workers and communicate every T steps. The wait is per iteration, averaged over workers. For
    top-1, a convolutional network trains for 1,600 steps, with each method's tuned learning rate. On the paper's
    system, it trains at the slow end of the range for one server, and at the fast end for shards. The last quarter is
    shown too, and so is the final top-1 of an MLP after 960 steps.
    """
    for T in INTERVALS:
        for assumption, cluster in cases.items():
            waits = {name: _waits(evidence, name, T, cluster) for name in METHODS}
            less = [min(others) - mine for mine, *others in by_seed(*waits.values()).values()]
            numbers = listed(waits, ".4f", 1000, "ms")
            effects = tuple(Effect.of("SASGD waits {} times as long", waits["sasgd"] / waits[n]) for n in METHODS[1:])
            yield Answer(positive(less), numbers, len(less), f"communication, T={T}", assumption, effects=effects)
    for other, T in itertools.product(METHODS[1:], INTERVALS):
        yield from _convergence(evidence.from_seed(FIRST_SEED), other, T, cases)


def _convergence(evidence: Evidence, other: str, T: int, cases: Named) -> Iterator[Answer]:
    part = f"convergence against {other}, T={T}"
    for assumption, cluster in cases.items():
        trained_on = _trained_on(cluster)
        sides = {"sasgd": LONG | _method("sasgd", T, {}), other: LONG | _method(other, T, trained_on)}
        yield higher({name: evidence.height(**side) for name, side in sides.items()}, part, assumption)
        if cluster == trained_on:
            yield on_plateau(evidence, sides, part, assumption)
    top1 = {name: evidence.measured("top1", **SHORT | _method(name, T, {})) for name in ("sasgd", other)}
    yield replace(higher(top1, f"{part}, an MLP's final top-1"), beside=True)


def _trained_on(cluster: Conditions) -> Conditions:
    """Return the system whose training stands for this one: itself, or the end of the range with the same server."""
    (slow, fast), (today,) = (system.cases.values() for system in SASGD_ENDS.values())
    if (USUAL | cluster).items() >= ONE_SERVER.items():
        return slow
    return today if cluster == today else fast


def _reached(evidence: Evidence, top1: float, method: Conditions) -> Values:
    return evidence.reached(top1, problem="supervised", evaluation__every=0.1, **method)


def _faster(before: Values, after: Values) -> str:
    return f"{before.mean / after.mean:.1f} times as fast" if before.finite and after.finite else "never"


def downpour(evidence: Evidence, cases: Named = ASSUMPTIONS, sizes: Sequence[int] = (LEARNERS,)) -> Iterator[Answer]:
    """Downpour's speed-up over SGD on one worker is less than half of the ideal: below 8 on 16 workers.

    The speed-up compares the times to reach 75, 80 and 82 % top-1. SASGD's is shown too, on ideal Ethernet. A time such
    as "5 to 7 s" means that the target was reached between evaluations at 5 and 7 s. A run that never reaches the
    target counts as the slowest.
    """
    for T, (assumption, cluster), nodes, target in itertools.product(INTERVALS, cases.items(), sizes, TARGETS):
        gpu = {key: (USUAL | cluster)[key] for key in ("cost__seconds_per_gradient", "cluster__compute__distribution")}
        alone = evidence.reached(target, problem="supervised", nodes=1, algorithm="allreduce", **gpu)
        if not alone.finite:
            raise ValueError(f"SGD on one worker does not reach the test's target of {100 * target:g} % top-1")
        times = _reached(evidence, target, _method("downpour", T, cluster, nodes))
        numbers = f"{100 * target:g} % top-1: SGD {alone.text('.1f', unit='s')}, Downpour {times.text('.1f', unit='s')}"
        effect = Effect("Downpour misses a target", 0, 0)
        if times.finite:
            numbers += f": {_faster(alone, times)}"
            effect = Effect("the speed-up is {}", alone.earliest.mean / times.mean, alone.mean / times.earliest.mean, 1)
        if assumption == ETHERNET:
            numbers += f" (SASGD {_faster(alone, _reached(evidence, target, _method('sasgd', T, cluster)))})"
        verdict, n = smaller(alone, times.times(nodes / 2)), min(len(alone.of), len(times.of))
        yield Answer(verdict, numbers, n, f"n_push = n_fetch = {T}", assumption, BETWEEN, effects=(effect,))
