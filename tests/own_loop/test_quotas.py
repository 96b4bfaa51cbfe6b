"""A deal gives out each sample once, and no other deal would be faster."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.quotas import Balance, Deal, Machine, Step, alone_s, apportion, paced, useless
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.shape import Shape
from distsgd.split_batch.work import Work

QUICK = settings(max_examples=60, derandomize=True, deadline=None)
COSTS = st.floats(0.01, 1)
MACHINES = st.lists(st.tuples(st.integers(1, 3), st.integers(3, 8), COSTS, COSTS), min_size=1, max_size=4)


@QUICK
@given(st.integers(1, 8), st.lists(COSTS, min_size=1, max_size=3))
def test_no_other_counts_end_sooner(units, costs):
    def end(counts):
        return max(count * cost for count, cost in zip(counts, costs, strict=True))

    others = (each for each in itertools.product(range(units + 1), repeat=len(costs)) if sum(each) == units)
    assert end(apportion(units, costs)) == min(map(end, others))


@QUICK
@given(MACHINES, st.lists(st.integers(1, 8), min_size=1), st.integers(0, 2), st.integers(1, 8), st.integers(0, 99))
def test_each_sample_is_dealt_once_in_a_pass_that_fits(rows, sizes, grain, turns, number):
    machines = tuple(Machine(rank, *row) for rank, row in enumerate(rows))
    samples = itertools.count()
    batches = [[*itertools.islice(samples, size)] for size in sizes]
    dealt = Deal(machines, Step(len(sizes), 8, grain, turns)).parts(batches, number)
    parts = [(each, part) for each in machines for own in dealt[each.rank] for part in own]
    assert [sample for _, part in parts for sample in part.samples] == [*range(sum(sizes))]
    for machine, part in parts:
        assert {*part.samples} <= {*batches[part.batch]}
        assert len(part.samples) <= machine.batch_size if grain else part.samples == batches[part.batch]


@QUICK
@given(st.lists(COSTS, min_size=2, max_size=4), st.integers(2, 8))
def test_no_part_of_a_batch_is_one_sample(costs, size):
    dealt = Deal(tuple(with_times(*costs, room=8)), Step(1, 8, grain=1)).parts([[*range(size)]], 0)
    assert min(len(part.samples) for [own] in dealt.values() for part in own) > 1


def with_times(*seconds, room=4):
    return [Machine(rank, 1, room, each, each) for rank, each in enumerate(seconds)]


def test_batches_are_cut_only_where_that_pays():
    step = Step(4, 4, grain=1)
    assert Deal.best(with_times(1, 3), step).step.grain == 0
    assert Deal.best(with_times(1, 1, 1), step).step.grain == 1
    assert Deal.best([each._replace(cut_s=2) for each in with_times(1, 1, 1)], step).step.grain == 0


def test_steps_that_belong_together_go_to_one_machine():
    deal = Deal(tuple(with_times(1, 1)), Step(2, 1, turns=4, together=2))
    assert [len(deal.parts([[0], [1]], number)[0][0]) for number in range(8)] == [2, 2, 0, 0] * 2


def test_a_machine_is_useless_if_the_step_is_as_short_without_it():
    assert [*useless(with_times(1, 1, 1), Step(4, 4))] == [2]
    assert not useless(with_times(1, 1, 1), Step(4, 4, turns=8))
    assert useless(with_times(30, 1), Step(64, 4, grain=1)) == {0: "it is 30 times slower than machine 1"}
    assert not useless(with_times(30, 1), Step(64, 4, grain=1), owner=0)
    assert [*useless(with_times(1.2, 1), Step(1, 4), owner=0)] == [1]
    assert not useless(with_times(*[1] * 64), Step(64, 4))


def test_one_long_wait_is_no_loss_but_regular_ones_are():
    def steps_until_loss(costs):
        balances = itertools.accumulate(costs, lambda balance, cost: balance.after(1, cost), initial=Balance())
        return next((each.steps for each in balances if each.is_a_loss), None)

    assert steps_until_loss([30] + [0.5] * 500) is None
    assert steps_until_loss(([30] + [0.5] * 19) * 25) == 100
    assert steps_until_loss([6] * 9) == 3


@QUICK
@given(MACHINES, st.integers(1, 8))
def test_a_machines_processes_get_passes_of_one_size(rows, last):
    machines = [Machine(rank, *row) for rank, row in enumerate(rows)]
    batches = [[*range(8)], [*range(8, 16)], [*range(16, 16 + last)]]
    shape = Shape(None, 8, 3, 1)
    terms = StepOptions(shape=shape, own=shape, is_free=True)
    computed = []
    for parts in Deal.best(machines, Step(3, 8, grain=1, is_even=True)).parts(batches, 0).values():
        works = [Work.of(parts, process, batches, 0, terms) for process in range(len(parts))]
        assert len({tuple(map(len, each.batches)) for each in works}) == 1
        computed += [sample for work in works for own in work.parts for part in own for sample in part.samples]
    assert sorted(computed) == [*range(16 + last)]


@QUICK
@given(MACHINES, st.lists(st.integers(1, 9), min_size=4, max_size=4))
def test_fixed_quotas_set_the_speeds_but_keep_the_time_of_the_fastest_machine_alone(rows, quotas):
    machines = [Machine(rank, *row) for rank, row in enumerate(rows)]
    quotas = quotas[: len(machines)]
    found = paced(machines, Settings(quotas).quota_of)
    assert [each.speed / found[0].speed for each in found] == pytest.approx([each / quotas[0] for each in quotas])
    assert alone_s(found, Step(3, 8)) == pytest.approx(alone_s(machines, Step(3, 8)))
