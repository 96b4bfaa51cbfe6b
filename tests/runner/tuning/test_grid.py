"""The search finds the best rate wherever it lies, within its limits."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from distsgd.runner.tuning.grid import Grid
from distsgd.runner.tuning.outcomes import DIVERGED, Outcome, best_of, mean_of


def searched(grid, outcome_of):
    outcomes = {}
    for rates in grid.rounds(outcomes):
        assert rates
        assert outcomes.keys().isdisjoint(rates)
        outcomes.update({rate: outcome_of(rate) for rate in rates})
    return outcomes


@given(st.floats(-8, 8), st.floats(1.1, 4), st.sampled_from([1.5, 2.0, 3.0]), st.integers(0, 3))
def test_it_ends_at_the_nearest_rate_and_never_at_an_edge(place, cliff, factor, refine):
    optimum = 0.1 * factor**place

    def outcome_of(rate):
        distance = abs(math.log(rate / optimum, factor))
        return DIVERGED if rate > optimum * factor**cliff else Outcome(distance, distance)

    outcomes = searched(Grid(0.1, factor, refine, most_rates=14), outcome_of)
    best = best_of(outcomes)
    assert min(outcomes) < best < max(outcomes)
    assert outcomes[best].cost <= 0.5 ** (refine + 1) + 2e-3  # rates have four digits


@given(st.lists(st.sampled_from([0.0, 1.0, 2.0, math.inf]), min_size=30, max_size=30), st.integers(3, 12))
def test_it_keeps_to_its_limit_whatever_the_outcomes(costs, most):
    drawn = iter(costs)
    outcomes = searched(Grid(0.1, 2, 2, most), lambda _: Outcome(next(drawn), 1.0))
    assert len(outcomes) <= most + 4


def test_it_leaves_a_plateau_of_models_that_only_guess():
    def outcome_of(rate):
        if rate > 0.01:  # dead networks, of which the middle one is the best by chance
            return Outcome(-0.1 - 0.001 * (rate == 0.4), 2.3, has_learnt=False)
        return Outcome(-0.9 + abs(math.log2(rate / 0.003125)) / 10, 0.3)

    assert best_of(searched(Grid(0.4, 2, 0, 20), outcome_of)) == 0.003125


def test_an_unstable_rate_below_the_best_does_not_end_the_search():
    steps = {1.6: 10820, 0.8: 5540, 0.4: 2910, 0.05: 890, 0.025: 850, 0.0125: 1620}  # gradient tracking on a tree

    def outcome_of(rate):
        return Outcome(steps[rate], 5e-7) if rate in steps else Outcome(math.inf, 1e-3, broke_off=True)

    assert best_of(searched(Grid(0.8, 2, 0, 12), outcome_of)) == 0.025


def test_it_goes_no_higher_than_a_rate_that_diverged():
    assert max(searched(Grid(0.1, 2, 1, 8), lambda _: DIVERGED)) == 0.2


def test_the_loss_and_then_the_smaller_rate_decide_a_tie():
    assert best_of({0.1: Outcome(-0.9, 0.4), 0.2: Outcome(-0.9, 0.3), 0.4: Outcome(-0.9, 0.3)}) == 0.2


def test_one_seed_that_diverges_spoils_a_rate():
    assert mean_of([Outcome(-0.99, 0.1), DIVERGED]) == DIVERGED
    assert mean_of([Outcome(-0.9, 0.2), Outcome(-0.7, 0.4)]).cost == pytest.approx(-0.8)
