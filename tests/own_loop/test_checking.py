"""The verdicts on an added machine follow from what it has computed, within the script's own noise."""

import math
import random
from functools import partial

import pytest

from distsgd.split_batch.checks.checking import MOST_ATTEMPTS, Checks
from distsgd.split_batch.checks.past import Past
from distsgd.split_batch.checks.probes import PROJECTIONS, Probe


def verdict(seed, noise=0.0, factor=1.0, **kind):
    """Return whether the added machine is refused, and after how many checking steps."""
    source = random.Random(seed)
    checks = Checks()
    checks.follow([1], new=[1], step=0)
    for attempt in range(1, 100):
        true = [source.gauss(0, 1) for _ in range(PROJECTIONS)]
        first, added = (
            Probe(scale * math.exp(source.gauss(0, noise / 4)), gradient=[x + source.gauss(0, noise) for x in true])
            for scale in (1, factor)
        )
        if (reasons := checks.judge({0: first, 1: added._replace(**kind)})) or not checks.doubts:
            return bool(reasons), attempt
    raise AssertionError


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, (False, 1)),
        ({"factor": 1.01}, (True, 2)),
        ({"noise": 0.005, "is_coarse": True}, (False, 1)),
        ({"factor": 1.1, "is_coarse": True}, (True, MOST_ATTEMPTS)),
        ({"noise": 0.3, "is_noisy": True}, (False, MOST_ATTEMPTS)),
        ({"noise": 2.0, "setup": 1}, (False, MOST_ATTEMPTS)),
        ({"noise": 0.3, "factor": 2.5, "is_noisy": True}, (True, MOST_ATTEMPTS)),
        ({"loss": math.nan}, (False, MOST_ATTEMPTS)),
    ],
)
def test_only_a_difference_beyond_the_noise_is_refused(settings, expected):
    assert {verdict(seed, **settings) for seed in range(50)} == {expected}


def test_the_members_are_checked_again_after_growing_pauses():
    checks = Checks()
    checked = []
    for step in range(1200):
        checks.follow([1], new=[1] * (step == 3), step=step) if step >= 3 else checks.follow([], [], step)
        checked += [step] * bool(checks.doubts)
        checks.doubts = {}
    assert checked == [3, 53, 553, 1053]


@pytest.mark.parametrize(("wrong_from", "was_too_late"), [(0, False), (10, True)])
def test_a_machine_that_goes_wrong_later_has_already_done_harm(wrong_from, was_too_late):
    checks = Checks()
    for step in range(100):
        checks.follow([1], new=[1] * (step == 0), step=step)
        if checks.judge({0: Probe(1.0), 1: Probe(1.0 + (step >= wrong_from))}):
            break
    assert (step, checks.was_too_late) == (51 if was_too_late else 1, was_too_late)


@pytest.mark.parametrize(("factor", "warnings"), [(1, 0), (2, 1)])
def test_a_continued_training_is_compared_with_its_past(factor, warnings):
    said = []
    for seed in range(200):
        source = random.Random(seed)
        past = Past(said.append)
        past.continue_from([source.gauss(1, 0.1) for _ in range(32)])
        for _ in range(20):
            past.note(partial(float, factor * source.gauss(1, 0.1)))
    assert len(said) == 200 * warnings
