"""The claims of Zhou & Cong 2019 (arXiv 1903.05133)."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace

from distsgd.runner.claims.answers import Answer, Effect, listed, positive, under_each_cost
from distsgd.runner.claims.assumptions import (
    IDEAL_CLUSTER,
    LINKS,
    NCCL,
    NOISE,
    STRAGGLER,
    SYSTEM_OF_2019,
    Conditions,
    Named,
)
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.paired import FIRST_SEED, higher
from distsgd.runner.claims.plateau import NORMALISED, SHORT
from distsgd.runner.errors import MissingRunsError

TIMED: Named = {"ideal links": {}, **LINKS, **NCCL, **STRAGGLER, **NOISE}
TRAINED: Conditions = SHORT | {"epochs": 12, "cost": SYSTEM_OF_2019}
TRIAL: Conditions = TRAINED | NORMALISED
K_AVG: Conditions = {"algorithm": "k_avg", "algorithm__period": 16}


def _hier_avg(K1: int, K2: int, S: int) -> Conditions:
    return {"algorithm": "hier_avg", "algorithm__K1": K1, "algorithm__K2": K2, "algorithm__S": S}


# In each pair, the paper claims that the first setting trains better.
BY_K2: Named = {"K2=32": _hier_avg(4, 32, 4), "K2=8": _hier_avg(4, 8, 4)}
BY_K1_AND_S: list[Named] = [
    {"K1=4": _hier_avg(4, 32, 4), "K1=8": _hier_avg(8, 32, 4)},
    {"S=4": _hier_avg(4, 32, 4), "S=2": _hier_avg(4, 32, 2)},
]
FURTHER_APART: list[Named] = [  # not in the paper; groups of 8 span two nodes
    {"K1=4": _hier_avg(4, 32, 4), "K1=16": _hier_avg(16, 32, 4)},
    {"S=8": _hier_avg(4, 32, 8), "S=2": _hier_avg(4, 32, 2)},
]
AGAINST_K_AVG: Named = {"Hier-AVG": _hier_avg(4, 32, 4), "K-AVG": K_AVG}


def _iteration_s(evidence: Evidence, method: Conditions, cluster: Conditions) -> Values:
    return evidence.measured("iteration_time_s", problem="none", **IDEAL_CLUSTER | cluster | method)


def _of_mlp(answers: Iterable[Answer]) -> Iterator[Answer]:
    return (replace(answer, part=f"{answer.part}, an MLP", beside=True) for answer in answers)


def _faster(
    evidence: Evidence, sides: Named, cases: Named, task: Conditions = TRIAL, first_seed: int = FIRST_SEED
) -> Iterator[Answer]:
    """Test whether the first setting's learning curve is higher: over epochs, and over time in each case.

    The cluster does not change what these methods learn, so one training run serves all cases. Over time, the curves
    are compared until the shorter one ends.
    """
    which, trained = " against ".join(sides), evidence.from_seed(first_seed)
    yield higher({name: trained.height(**task, **side) for name, side in sides.items()}, f"{which}, by epochs")
    for assumption, cluster in cases.items():
        seconds = {name: _iteration_s(evidence, side, cluster).mean for name, side in sides.items()}
        over_time = {
            name: trained.height(min(seconds.values()) / seconds[name], **task, **side) for name, side in sides.items()
        }
        yield higher(over_time, f"{which}, by time", assumption)


@under_each_cost
def k2(evidence: Evidence, cases: Named = TIMED) -> Iterator[Answer]:
    """The top-1 curve with K2=32 is higher than with K2=8 (K1=4, S=4), averaged over epochs or over time.

    A convolutional network with BatchNorm trains on all of Fashion-MNIST. An MLP is shown too, by epochs.
    """
    yield from _faster(evidence, BY_K2, cases)
    yield from _of_mlp(_faster(evidence, BY_K2, {}, TRAINED))


@under_each_cost
def k1_and_s(evidence: Evidence, cases: Named = TIMED) -> Iterator[Answer]:
    """The top-1 curve is higher with K1=4 than 8 (S=4), and with S=4 than 2 (K1=4); always K2=32.

    This must hold averaged over epochs and over time. A convolutional network with BatchNorm trains on all of
    Fashion-MNIST. An MLP is shown too, and for it also K1=16 and S=8, from the pilot's seeds.
    """
    for sides in BY_K1_AND_S:
        yield from _faster(evidence, sides, cases)
        yield from _of_mlp(_faster(evidence, sides, {}, TRAINED))
    for sides in FURTHER_APART:
        with suppress(MissingRunsError):  # scale=paper does not have them
            yield from _of_mlp(_faster(evidence, sides, cases, TRAINED, first_seed=0))


@under_each_cost
def against_k_avg(evidence: Evidence, cases: Named = TIMED) -> Iterator[Answer]:
    """Hier-AVG (K1=4, K2=32, S=4) has a higher top-1 than K-AVG (K=16), and takes at most 5 % longer per iteration.

    A convolutional network with BatchNorm trains on all of Fashion-MNIST. An MLP is shown too. Neither method reduces
    gradients, so overlap with the backward pass does not matter.
    """
    trained = evidence.from_seed(FIRST_SEED)
    trial, mlp = (
        {name: trained.measured("top1", **task, **side) for name, side in AGAINST_K_AVG.items()}
        for task in (TRIAL, TRAINED)
    )
    yield higher(trial, "accuracy")
    yield from _of_mlp([higher(mlp, "accuracy")])
    for assumption, cluster in cases.items():
        times = {name: _iteration_s(evidence, side, cluster) for name, side in AGAINST_K_AVG.items()}
        hier, k_avg = times.values()
        margins = [1.05 - ratio for ratio in (hier / k_avg).of.values()]
        numbers, effect = listed(times, ".1f", 1000, "ms"), Effect.of("Hier-AVG takes {} times as long", hier / k_avg)
        yield Answer(positive(margins), numbers, len(margins), "speed", assumption, effects=(effect,))


def special_cases(evidence: Evidence) -> Iterator[Answer]:
    """With the right settings, Hier-AVG has the same loss after 2 epochs as K-AVG (K=16) or allreduce.

    It equals K-AVG in three cases: groups of one worker (S=1), equal intervals (K1=K2=16), and one group of all workers
    (S=32, K1=16). It equals allreduce if K1=K2=1. The tolerance is 1 %, because training amplifies rounding errors.
    """
    short = TRAINED | {"epochs": 2}
    targets = {
        "K-AVG": evidence.measured("loss_mean_model", **K_AVG, **short),
        "synchronous SGD": evidence.measured("loss_mean_model", algorithm="allreduce", **short),
    }
    for K1, K2, S in ((4, 16, 1), (16, 16, 4), (16, 64, 32), (1, 1, 4)):
        name = "synchronous SGD" if K2 == 1 else "K-AVG"
        loss = evidence.measured("loss_mean_model", **_hier_avg(K1, K2, S), **short)
        apart = [abs(ratio - 1) for ratio in (loss / targets[name]).of.values()]
        numbers = f"losses of {len(apart)} seeds differ by at most {100 * max(apart):.2g} %"
        verdict = positive(0.01 - each for each in apart)
        effects = (Effect("the losses differ by {} %", 100 * min(apart), 100 * max(apart)),)
        yield Answer(verdict, numbers, len(apart), f"K1={K1}, K2={K2}, S={S} equals {name}", effects=effects)
