"""The scale of your own images and tables."""

import numpy as np
import pytest
import torch
from refusals import refused

from distsgd.runner.data import files, scaling
from distsgd.runner.data.dataset import InMemory

UNIT = torch.rand(60, 1, 4, 4, generator=torch.Generator().manual_seed(0))
ROWS = UNIT.view(60, 1, 1, 16)
TABLE = UNIT.view(-1, 3)


@pytest.fixture(autouse=True)
def notes(monkeypatch):
    monkeypatch.setattr(files, "notes", told := {})
    return told


def made(samples, test=None, **options):
    labels = torch.arange(len(samples)) % 2
    return InMemory((samples, labels), (samples if test is None else test, labels), classes=2, **options)


def seen(data):
    return data.test_batch(slice(None))[0]


@pytest.mark.parametrize(
    ("samples", "mean", "std", "white", "corrected"),
    [
        (ROWS * 90, 45, 26, 1, True),
        (ROWS * 90, 45, 1, 1, True),
        (ROWS * 3, 1.5, 0.9, 1, True),
        ((ROWS * 90).long(), 45, 26, 1, True),
        ((UNIT * 255).byte(), 127, 70, 1, True),
        (UNIT * 261 - 3, 0.5, 0.25, 255, True),
        (UNIT * 255, 0.5, 0.25, 255, False),
        (UNIT * 90, 0.5, 0.5, 255, False),
        ((UNIT * 90).byte(), 0, 1, 255, False),
        ((TABLE * 255).byte(), 0.5, 0.25, 255, False),
        (TABLE * 90, 45, 26, 1, False),
        (UNIT, 0.5, 0.25, 1, False),
        (UNIT * 200 - 100, 0.5, 0.5, 1, False),
    ],
)
def test_mean_and_std_tell_the_scale(samples, mean, std, white, corrected, notes):
    data = made(samples, mean=[mean], std=[std])
    assert torch.equal(seen(data), seen(made(samples, white=white, mean=[mean], std=[std])))
    assert data.corrections == (("float_scale",) if corrected else ())
    assert not notes


@pytest.mark.parametrize("samples", [ROWS * 90, (ROWS * 90).round(), ROWS * 200, (UNIT * 4000).int()])
def test_white_is_asked_for_where_nothing_tells_it(samples):
    with refused("dataset", mentions=(f"{samples.max():g}", "white=255", "white=1")):
        made(samples, mean=[0], std=[1])
    assert torch.equal(seen(made(samples, white=1, mean=[0], std=[1])), samples.float())


@pytest.mark.parametrize("samples", [UNIT * 200, UNIT * 90, (UNIT * 90).round(), ROWS * 255])
def test_floats_that_look_like_pixels_keep_their_scale_and_say_so(samples, notes):
    data = made(samples, mean=[0], std=[1])
    assert torch.equal(seen(data), samples * (1 / 255))
    assert data.corrections == ()
    assert "divided by 255" in notes.popitem()[0]


def test_each_column_is_standardised_by_the_training_rows(monkeypatch):
    monkeypatch.setattr(scaling, "AT_ONCE", 100)
    rows = TABLE.numpy() * np.array([1e4, 0.01, 0]) + 0.1
    found = seen(made(rows, 2 * rows).to(dtype=torch.float64))
    assert found.shape == (len(rows), 3, 1, 1)
    assert np.allclose(found.flatten(1).numpy(), (2 * rows - rows.mean(0)) / [*rows.std(0)[:2], 1])


def test_a_table_is_not_taken_for_pixels_without_evidence():
    rows = (TABLE * 255).byte()
    assert torch.equal(seen(made(rows, mean=torch.zeros(3), std=np.ones(3))).flatten(1), rows.float())


@pytest.mark.parametrize(
    ("options", "facts"),
    [
        ({"mean": [0, 1]}, ("mean=", "3 channels")),
        ({"std": [1, 0, 1]}, "std[1]"),
        ({"white": 0}, "white=0"),
        ({"flip": True}, ("flip", "table")),
        ({"test": TABLE[:, :2]}, ("3 columns", "have 2")),
        ({"test": TABLE.where(TABLE[7, 2] != TABLE, torch.nan)}, ("test sample 7", "nan", "channel 2")),
    ],
)
def test_a_wrong_table_is_refused(options, facts):
    with refused("dataset", mentions=facts):
        made(TABLE, **options)
