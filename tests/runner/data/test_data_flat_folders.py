"""Folders of classes without train/ and val/, and when loader processes start."""

import multiprocessing

import numpy as np
import pytest
import torch
from PIL import Image
from refusals import refused

from distsgd.runner.data import files
from distsgd.runner.data.folders import listed
from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.data.sampling import GlobalBatches
from distsgd.runner.errors import DataError


@pytest.fixture(autouse=True)
def notes(monkeypatch):
    monkeypatch.setattr(files, "notes", told := {})
    return told


def make(root, sizes):
    for name, size in sizes.items():
        (root / name).mkdir(parents=True)
        for number in range(size):
            Image.new("L", (8, 8), number).save(root / name / f"{number}.png")
    return root


def test_a_share_of_each_class_is_held_out(tmp_path, notes):
    here, there = (listed(make(tmp_path / name, {"bus": 30, "car": 10, "train": 2})) for name in "ab")
    assert np.bincount(here.val.labels).tolist() == [3, 1, 1]
    assert sorted(here.some(99)) == sorted(map(str, tmp_path.glob("a/*/*")))
    assert here.val.names.tolist() == there.val.names.tolist()
    assert "training on 37 images and holding out 5" in notes.popitem()[0]
    assert imagenet(root=str(tmp_path / "a"), held_out=0.5).test_size == 21


@pytest.mark.parametrize(
    "names",
    [
        "train test",
        "Training/a Testing/a",
        "seg_train seg_test",
        "a/train a/test b/train b/test",
        "a b test",
        "train/a b",
    ],
)
def test_parts_of_a_data_set_are_not_taken_for_classes(names, tmp_path):
    with pytest.raises(DataError):
        listed(make(tmp_path, dict.fromkeys(names.split(), 2)))


@pytest.mark.parametrize(
    ("sizes", "share", "key", "fact"),
    [
        ({"a": 1, "b": 2}, None, "dataset.root", "a has only one image"),
        ({"a": 2, "b": 2}, 10, "dataset.held_out", "0 and 1"),
        ({"train/a": 1, "val/a": 1}, 0.2, "dataset.root", "dataset.held_out=0.2"),
    ],
)
def test_a_share_that_cannot_be_held_out_is_refused(sizes, share, key, fact, tmp_path):
    with refused(key, mentions=fact):
        imagenet(root=str(make(tmp_path, sizes)), held_out=share)


@pytest.mark.multiproc
def test_only_large_sets_get_loaders_and_these_start_before_the_first_batch(tmp_path, monkeypatch):
    def started():
        data = imagenet(root=str(tmp_path), crop=8, resize=8)
        batches = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)
        try:
            batches.start()
            return len(multiprocessing.active_children()), batches(0)[0]
        finally:
            batches.close()

    make(tmp_path, {"a": 5, "b": 5})
    monkeypatch.setattr("distsgd.runner.data.imagenet.cores", lambda: 2)
    none, expected = started()
    monkeypatch.setattr("distsgd.runner.data.imagenet.SMALL_BYTES", 100)
    two, found = started()
    assert (none, two) == (0, 2)
    assert torch.equal(found, expected)
