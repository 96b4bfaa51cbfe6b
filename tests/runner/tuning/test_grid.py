"""The search finds the best rate wherever it lies, within its limits."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from distsgd.runner.tuning.grid import Grid
from distsgd.runner.tuning.outcomes import DIVERGED, Outcome, best_of, mean_of
from distsgd.runner.tuning.scales import listed, rates, scale_of


def climbed(grid, outcome_of):
    outcomes = {}
    for points in grid.rounds(outcomes):
        assert points
        assert outcomes.keys().isdisjoint(points)
        outcomes.update({point: outcome_of(*point) for point in points})
    assert len(outcomes) <= grid.most_points
    return outcomes


def searched(start, factor, refine, most_rates, outcome_of):
    outcomes = climbed(Grid([rates(start, factor)], refine, most_rates), outcome_of)
    return {rate: outcome for (rate,), outcome in outcomes.items()}


@given(st.floats(-8, 8), st.floats(1.1, 4), st.sampled_from([1.5, 2.0, 3.0]), st.integers(0, 3))
def test_it_ends_at_the_nearest_rate_and_never_at_an_edge(place, cliff, factor, refine):
    optimum = 0.1 * factor**place

    def outcome_of(rate):
        distance = abs(math.log(rate / optimum, factor))
        return DIVERGED if rate > optimum * factor**cliff else Outcome(distance, distance)

    outcomes = searched(0.1, factor, refine, 14, outcome_of)
    best = best_of(outcomes)
    assert min(outcomes) < best < max(outcomes)
    assert outcomes[best].cost <= 0.5 ** (refine + 1) + 2e-3  # rates have four digits


@given(st.lists(st.sampled_from([0.0, 1.0, 2.0, math.inf]), min_size=30, max_size=30), st.integers(3, 12))
def test_it_keeps_to_its_limit_whatever_the_outcomes(costs, most):
    drawn = iter(costs)
    outcomes = searched(0.1, 2, 2, most, lambda _: Outcome(next(drawn), 1.0))
    assert len(outcomes) <= most + 4


def test_it_leaves_a_plateau_of_models_that_only_guess():
    def outcome_of(rate):
        if rate > 0.01:  # dead networks, of which the middle one is the best by chance
            return Outcome(-0.1 - 0.001 * (rate == 0.4), 2.3, has_learnt=False)
        return Outcome(-0.9 + abs(math.log2(rate / 0.003125)) / 10, 0.3)

    assert best_of(searched(0.4, 2, 0, 20, outcome_of)) == 0.003125


def test_an_unstable_rate_below_the_best_does_not_end_the_search():
    steps = {1.6: 10820, 0.8: 5540, 0.4: 2910, 0.05: 890, 0.025: 850, 0.0125: 1620}  # gradient tracking on a tree

    def outcome_of(rate):
        return Outcome(steps[rate], 5e-7) if rate in steps else Outcome(math.inf, 1e-3, broke_off=True)

    assert best_of(searched(0.8, 2, 0, 12, outcome_of)) == 0.025


def test_it_goes_no_higher_than_a_rate_that_diverged():
    assert max(searched(0.1, 2, 1, 8, lambda _: DIVERGED)) == 0.2


def test_the_loss_and_then_the_smaller_rate_decide_a_tie():
    assert best_of({0.1: Outcome(-0.9, 0.4), 0.2: Outcome(-0.9, 0.3), 0.4: Outcome(-0.9, 0.3)}) == 0.2


def test_one_seed_that_diverges_spoils_a_rate():
    assert mean_of([Outcome(-0.99, 0.1), DIVERGED]) == DIVERGED
    assert mean_of([Outcome(-0.9, 0.2), Outcome(-0.7, 0.4)]).cost == pytest.approx(-0.8)


def best_number(name, default, optimum, allows=lambda value: True, refine=0):
    """Return the values tried for a method's number, and the best one."""
    grid = Grid([scale_of(name, default, 2, allows)], refine, 12, lambda point: allows(*point))
    outcomes = climbed(grid, lambda value: Outcome(abs(value - optimum), 1.0))
    return sorted(value for (value,) in outcomes), *best_of(outcomes)


@given(st.integers(0, 12), st.integers(-5, 100), st.integers(0, 2))
def test_whole_numbers_stay_whole_and_reach_0_only_from_there(default, optimum, refine):
    tried, best = best_number("period", default, optimum, refine=refine)
    assert {type(value) for value in tried} == {int}
    assert default in tried
    assert tried[0] >= min(default, 1)
    assert best == min(default, 1) if optimum <= 0 else optimum / 2 <= best <= 2 * optimum


@pytest.mark.parametrize(
    ("name", "default", "allows"),
    [
        ("outer_momentum", 0.5, lambda value: True),
        ("beta", 0.0, lambda value: True),
        ("mu", 0.9, lambda value: True),
        ("mu", 0.3, lambda value: value < 1),
    ],
)
def test_a_momentum_nears_1_but_stays_below(name, default, allows):
    tried, best = best_number(name, default, 0.99, allows)
    assert default in tried
    assert tried[-1] < 1
    assert best == pytest.approx(0.99, abs=0.005)


def test_a_share_reaches_1_and_a_step_size_goes_beyond():
    assert best_number("consensus", 0.3, 5, lambda value: value <= 1) == ([0.15, 0.3, 0.6, 1.0], 1.0)
    assert best_number("outer_lr", 0.7, 5)[1] == 5.6


@pytest.mark.parametrize(("optimum", "best"), [(0, 0), (0.0016, 0.001563), (3, 3.2)])
def test_a_default_of_0_is_tried_and_hides_no_better_value(optimum, best):
    assert best_number("mu", 0.0, optimum)[1] == best


def test_two_keys_follow_a_diagonal_valley_in_which_neither_can_move_alone():
    def outcome_of(rate, mu):
        x, y = math.log2(rate / 0.1), math.log2(mu / 0.01)
        return Outcome(10 * abs(x + y) + abs(y - 4), 1.0)

    grid = Grid([rates(0.1, 2), scale_of("mu", 0.01, 2, lambda value: True)], 0, 12)
    assert best_of(climbed(grid, outcome_of)) == (0.00625, 0.16)


@given(st.randoms(), st.integers(3, 12), st.integers(0, 2))
def test_several_keys_keep_to_the_announced_limit_and_to_what_is_allowed(random, most, refine):
    scales = [rates(0.1, 2), scale_of("mu", 0.0, 2, lambda value: True), listed([4, 1, 2])]
    grid = Grid(scales, refine, most, lambda point: point[1] * point[2] < 0.5)
    outcomes = climbed(grid, lambda *_: random.choice([DIVERGED, Outcome(random.random(), 1.0)]))
    assert {period for _, _, period in outcomes} == {1, 2, 4}
    assert all(mu * period < 0.5 for _, mu, period in outcomes)


def test_a_default_of_0_hides_no_better_value_after_the_rate_has_moved():
    def outcome_of(rate, mu):
        return Outcome(abs(math.log2(rate / 0.8)) + abs(mu - 0.003), 1.0)

    grid = Grid([rates(0.1, 2), scale_of("mu", 0.0, 2, lambda value: True)], 0, 12)
    assert best_of(climbed(grid, outcome_of)) == (0.8, 0.003125)
