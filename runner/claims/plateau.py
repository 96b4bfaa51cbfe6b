"""Compare two methods at the end of a long run with a constant learning rate, where both should have levelled off."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from distsgd.runner.claims.answers import Answer
from distsgd.runner.claims.assumptions import Conditions
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.paired import higher

LONG: Conditions = {"problem": "supervised", "model": "strided_cnn"}  # the trial of SASGD
NORMALISED: Conditions = {"problem": "supervised", "model": "strided_cnn_bn"}  # those of SGP and Hier-AVG
SHORT: Conditions = {"problem": "supervised", "model": "mlp"}
LEVEL = 0.005  # a curve has levelled off if its last quarter gains less top-1 than this over the third

Height = Callable[[float], Values]  # the mean top-1 over this first part of a run


def on_plateau(evidence: Evidence, sides: dict[str, Conditions], part: str, assumption: str) -> Answer:
    """Compare the top-1 in the last quarter of the runs. The answer does not count."""
    ends = {name: quarter(partial(evidence.height, **side), 4) for name, side in sides.items()}
    answer = higher(ends, part, assumption)
    gains = {name: last_gain(partial(evidence.height, **side)) for name, side in sides.items()}
    rising = [f"{name} still gains {100 * gain:.2f} points" for name, gain in gains.items() if gain >= LEVEL]
    numbers = f"{answer.numbers}; {', '.join(rising) or 'both have levelled off'}"
    return replace(answer, beside=True, part=f"{part}, in the last quarter", numbers=numbers)


def quarter(height: Height, number: int) -> Values:
    """Return the mean top-1 in the second, third or fourth quarter."""
    return height(number / 4).times(number) - height((number - 1) / 4).times(number - 1)


def last_gain(height: Height) -> float:
    return (quarter(height, 4) - quarter(height, 3)).mean
