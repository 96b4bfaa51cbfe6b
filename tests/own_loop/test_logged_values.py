"""A value that is logged of a batch's parts gives that of the whole batch, or the batch is not cut."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from distsgd.split_batch.cutting.losses import with_logs
from distsgd.split_batch.logs import Logs, of_whole_batches
from distsgd.split_batch.options import Cutting, Loss

MEAN, SUM, BY_TOKENS = Cutting(Loss.MEAN), Cutting(Loss.SUM), Cutting(Loss.TOKEN_MEAN, tensor=1, skipped=1)
WAYS = {MEAN: [0.25, 0.75], BY_TOKENS: [0.5, 0.5], SUM: [1.0, 1.0]}


@pytest.mark.parametrize(
    ("whole", "expected"),
    [
        (7, SUM._replace(logs=Loss.MEAN)),
        (6, BY_TOKENS._replace(loss=Loss.SUM, logs=Loss.TOKEN_MEAN)),
        (12, SUM._replace(logs=Loss.SUM)),
        (8, SUM._replace(logs=Loss.JOINT)),
    ],
)
def test_the_proof_finds_their_way_and_keeps_that_of_the_loss(whole, expected):
    assert with_logs(SUM, WAYS, [{"a": whole}, {"a": 4}, {"a": 8}], is_coarse=False) == expected


def test_one_way_must_serve_all_values():
    logged = [{"a": 7, "b": 6}, {"a": 4, "b": 4}, {"a": 8, "b": 8}]
    assert with_logs(MEAN, WAYS, logged, is_coarse=False).logs == Loss.JOINT


@given(st.lists(st.lists(st.floats(-9, 9), min_size=1, max_size=4), min_size=1, max_size=4))
def test_means_and_counts_do_not_depend_on_the_cuts(parts):
    logs = [Logs(0, len(each), {"mean": sum(each) / len(each)}, {"seen": [len(each), 1]}) for each in parts]
    [whole] = of_whole_batches(logs, are_sums=False)
    values = [value for each in parts for value in each]
    assert whole.values["mean"] == pytest.approx(sum(values) / len(values), abs=1e-9)
    assert whole.counts == {"seen": [len(values), len(parts)]}
