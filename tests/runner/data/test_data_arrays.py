"""`InMemory` takes arrays and tables as people hold them, or refuses them with the cause."""

import numpy as np
import pandas as pd
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd import InMemory

RANDOM = np.random.default_rng(0)
LABELS = np.arange(12) % 3
NAMES = np.array(["ant", "bee", "cat"])
TABLE = pd.DataFrame({"age": RANDOM.normal(size=12), "visits": np.arange(12), "smokes": LABELS > 0})


def made(samples, labels=LABELS, **options):
    return InMemory((samples[4:], labels[4:]), (samples[:4], labels[:4]), classes=3, **options)


@pytest.mark.parametrize("shape", [(1, 8, 8), (3, 8, 8), (4, 8, 8), (3, 6, 10)])
@pytest.mark.parametrize("dtype", [np.uint8, np.float32])
def test_both_orders_of_channels_give_the_same_batches(shape, dtype):
    images = RANDOM.integers(0, 256, (12, *shape)).astype(dtype)
    first, last = (made(each, flip=True, crop_padding=1) for each in (images, images.transpose(0, 2, 3, 1)))
    assert torch.equal(*(each.train_batch(torch.arange(8), seed=0, epoch=0)[0] for each in (first, last)))
    assert torch.equal(*(each.test_batch(slice(4))[0] for each in (first, last)))
    assert (first.corrections, last.corrections) == ((), ("channels_last",))


@pytest.mark.parametrize("shape", [(9, 128, 1), (16, 16, 13)])
def test_an_unclear_order_of_channels_must_be_given(shape):
    images = RANDOM.normal(size=(12, *shape))
    with refused("dataset", mentions="channels_last=True"):
        made(images)
    assert made(images, channels_last=False).shape == shape
    assert made(images, channels_last=True).shape == (shape[2], *shape[:2])


@pytest.mark.parametrize("shape", [(20, 1, 1), (3, 3, 3), (13, 8, 8), (8, 8, 8), (3, 32, 3)])
def test_other_shapes_stay(shape):
    assert made(RANDOM.normal(size=(12, *shape))).shape == shape


@pytest.mark.parametrize(
    "labels",
    [
        LABELS.astype(float),
        LABELS[:, None],
        LABELS.tolist(),
        [*torch.tensor(LABELS)],
        np.eye(3)[LABELS],
        torch.eye(3)[LABELS],
        NAMES[LABELS],
        NAMES[LABELS].tolist(),
        pd.Series(NAMES[LABELS]),
        pd.Series(NAMES[LABELS], dtype="category"),
        pd.Series(LABELS, dtype="category"),
        pd.Series(LABELS, dtype="Int64"),
        pd.DataFrame({"kind": NAMES[LABELS]}),
        pd.get_dummies(NAMES[LABELS]),
    ],
)
def test_all_forms_of_labels_are_the_same_data(labels):
    assert made(TABLE, labels).fingerprint() == made(TABLE.to_numpy(float).copy()).fingerprint()


@given(st.permutations(range(12)))
def test_a_shuffled_table_keeps_each_row_with_its_label(order):
    rows, labels = TABLE.iloc[order], pd.Series(NAMES[LABELS]).iloc[order]
    data = InMemory((rows, labels), (rows[rows.columns[::-1]], labels), classes=3, mean=[0], std=[1])
    for values, numbers in (data.test_batch(slice(12)), data.train_batch(torch.arange(12), seed=0, epoch=0)):
        assert values[:, 1].flatten().tolist() == order
        assert [data.class_names[each] for each in numbers] == NAMES[LABELS[order]].tolist()


@pytest.mark.parametrize(
    ("rows", "labels", "facts"),
    [
        (TABLE, LABELS + 1, "subtract 1"),
        (TABLE, LABELS / 2, "whole numbers"),
        (TABLE, np.where(np.arange(12) == 6, np.nan, LABELS), ("sample 2", "NaN")),
        (TABLE, pd.Series([*NAMES[LABELS[:11]], None]), ("sample 7", "missing")),
        (TABLE, pd.Series([*LABELS[:11], None], dtype="Int64"), ("sample 7", "missing")),
        (TABLE, ["dog", *NAMES[LABELS[1:]].tolist()], "'dog'"),
        (TABLE, [*NAMES[LABELS[:11]].tolist(), "Cat"], ("'Cat'", "classes=4")),
        (TABLE.assign(town="Bern"), LABELS, ("town", "get_dummies")),
        (TABLE.assign(town=pd.Categorical(LABELS)), LABELS, ("town", "category")),
        (TABLE.assign(age=TABLE.age.mask(TABLE.visits == 7)), LABELS, ("age", "index 7", "fillna")),
        (TABLE.assign(kind=LABELS), pd.Series(LABELS, name="kind"), ("kind", "drop")),
        (TABLE.iloc[[*range(4), *range(11, 3, -1)]], pd.Series(LABELS), "labels.loc[rows.index]"),
        ([[1] * length for length in range(12)], LABELS, "one shape"),
        (np.zeros((12, 8, 8)), LABELS, "images[:, None]"),
    ],
)
def test_what_is_unclear_is_refused(rows, labels, facts):
    with refused("dataset", mentions=facts):
        made(rows, labels)


@given(st.integers(0, 1000), st.integers(1, 12))
def test_rows_that_repeat_by_chance_are_no_leak(seed, columns):
    rows = np.random.default_rng(seed).integers(0, 2, (500, columns))
    labels = rows[:, 0]
    assert not InMemory((rows[100:], labels[100:]), (rows[:100], labels[:100]), classes=2).leaked()


def test_test_samples_among_the_training_samples_are_counted():
    rows, labels = RANDOM.normal(size=(500, 3)), np.arange(500) % 2
    assert InMemory((rows[70:], labels[70:]), (rows[:100], labels[:100]), classes=2).leaked()[:9] == "30 of 100"


def test_samples_that_were_copied_before_the_split_have_leaked():
    source = np.random.default_rng(0)
    drawn = source.integers(0, 100, 600)
    rows, labels = source.normal(size=(100, 30))[drawn], source.integers(0, 2, 100)[drawn]
    leak = InMemory((rows[100:], labels[100:]), (rows[:100], labels[:100]), classes=2).leaked()
    assert int(leak.split()[0]) > 90
