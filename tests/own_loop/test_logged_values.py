"""A value that is logged of a batch's parts gives that of the whole batch, or the batch is not cut."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from distsgd.split_batch.cutting.losses import with_logs
from distsgd.split_batch.logs import MOST_VALUES, Logs, code_of, of_whole_batches
from distsgd.split_batch.options import Cutting, Loss

MEAN, SUM, BY_TOKENS = Cutting(Loss.MEAN), Cutting(Loss.SUM), Cutting(Loss.TOKEN_MEAN, tensor=1, skipped=1)
WAYS = {MEAN: [0.25, 0.75], BY_TOKENS: [0.5, 0.5], SUM: [1.0, 1.0]}


def proven(cutting, ways=WAYS, **values):
    """Each has the value of the whole, and those of its two parts."""
    logged = [{name: each[place] for name, each in values.items()} for place in range(3)]
    cutting, codes = with_logs(cutting, ways, logged, is_coarse=False)
    return cutting, {name: way for name in values for way in Loss if code_of(name, way) in codes}


def test_the_proof_finds_the_way_of_each_value_and_keeps_that_of_the_loss():
    cutting, ways = proven(SUM, a=(7, 4, 8), b=(6, 4, 8), c=(12, 4, 8))
    assert cutting == BY_TOKENS._replace(loss=Loss.SUM, logs=Loss.TOKEN_MEAN)
    assert ways == {"a": Loss.MEAN, "b": Loss.TOKEN_MEAN, "c": Loss.SUM}


def test_one_value_without_a_way_keeps_the_batch_whole():
    assert proven(MEAN, a=(7, 4, 8), largest=(8, 4, 8)) == (MEAN._replace(logs=Loss.JOINT), {"a": Loss.MEAN})


def test_all_values_count_the_same_tokens():
    ways = WAYS | {BY_TOKENS._replace(skipped=0): [0.75, 0.25]}
    assert proven(MEAN, ways, b=(5, 4, 8))[0].logs == Loss.TOKEN_MEAN
    assert proven(MEAN, ways, a=(6, 4, 8), b=(5, 4, 8))[0].logs == Loss.JOINT
    assert proven(BY_TOKENS, ways, b=(5, 4, 8))[0].logs == Loss.JOINT


def test_the_states_of_a_metric_are_one_value():
    _, ways = proven(MEAN, mean=([7, 1], [4, 1], [8, 1]), hits=([0, 4], [0, 1], [0, 3]), mixed=([7, 4], [4, 1], [8, 3]))
    assert ways == {"mean": Loss.MEAN, "hits": Loss.SUM}


def test_zeros_prove_nothing():
    assert proven(MEAN, hits=(0, 0, 0)) == (MEAN, {})


def test_more_values_than_an_answer_holds_keep_the_batch_whole():
    assert proven(MEAN, **dict.fromkeys(map(str, range(MOST_VALUES + 1)), (7, 4, 8)))[0].logs == Loss.JOINT


@pytest.mark.parametrize(
    ("parts", "is_proven"),
    [
        ([{"new": 1}], True),
        ([{"new": 0}, {"new": 0}], True),
        ([{"new": 0}, {"new": 1}], False),
        ([{"known": 0}, {"known": 1}], True),
        ([{"known": 1}, {}], False),
    ],
)
def test_a_value_that_the_proof_has_not_seen_is_noticed(parts, is_proven):
    [whole] = of_whole_batches([Logs(0, each, samples=2) for each in parts], [code_of("known", Loss.MEAN)])
    assert whole.is_proven == is_proven


@given(st.lists(st.lists(st.floats(-9, 9), min_size=1, max_size=4), min_size=1, max_size=4))
def test_means_and_counts_do_not_depend_on_the_cuts(parts):
    logs = [Logs(0, {"mean": sum(each) / len(each), "seen": [len(each), 1]}, len(each)) for each in parts]
    [whole] = of_whole_batches(logs, [code_of("mean", Loss.MEAN), code_of("seen", Loss.SUM)])
    values = [value for each in parts for value in each]
    assert whole.values["mean"] == pytest.approx(sum(values) / len(values), abs=1e-9)
    assert whole.values["seen"] == [len(values), len(parts)]
