"""Loaders read only the images that somebody uses, and pin them on their own GPU."""

import threading
from contextlib import closing

import numpy as np
import pytest
import torch
from PIL import Image

from distsgd.runner.data import imagenet, loading
from distsgd.runner.data.sampling import GlobalBatches, Limited
from distsgd.runner.data.scored import Scored

pytestmark = pytest.mark.multiproc


@pytest.fixture(scope="module")
def images(tmp_path_factory):
    root, random = tmp_path_factory.mktemp("images"), np.random.default_rng(0)
    for folder in (root / part / name for part in ("train", "val") for name in "ab"):
        folder.mkdir(parents=True)
        for number in range(16):
            Image.fromarray(random.integers(256, size=(12, 12, 3), dtype=np.uint8)).save(folder / f"{number}.png")
    images = imagenet.imagenet(root=str(root), crop=8, resize=8, loader_processes=2)
    with closing(images.batches(GlobalBatches(images.train_labels, 0, 1, 4), 0, 0)) as training:
        training.start()  # as in a run, the loaders outlive each evaluation
        yield images


@pytest.fixture
def requested(monkeypatch):
    numbers, request = [], loading.Readers.request

    def noting(self, source, seed, epoch, these, *more):
        numbers.extend(these)
        return request(self, source, seed, epoch, these, *more)

    monkeypatch.setattr(loading.Readers, "request", noting)
    return numbers


@pytest.mark.parametrize("kind", ["trained", "held_out"])
@pytest.mark.parametrize("validation", [None, 0.5])
def test_an_evaluation_reads_what_it_scores(images, requested, kind, validation):
    scored = Scored(images, {"batch_size": 5, "train_samples": None, "validation": validation})
    assert sum(len(labels) for _, labels in getattr(scored, kind)(0, 1)) == len(requested) == len({*requested})


@pytest.mark.parametrize("draws", [[0, 1, 2, 3], [0, 2, 3]], ids=["all", "one skipped"])
def test_no_batch_is_read_twice_or_after_the_last(images, requested, draws):
    sampler = GlobalBatches(images.train_labels, 0, 1, 4)
    with closing(images.batches(Limited(sampler, 4), 0, 0)) as batches:
        for draw in draws:
            assert torch.equal(batches(draw)[1], images.train_labels[sampler.indices(0, draw)])
        assert requested == [number for draw in range(4) for number in sampler.indices(0, draw).tolist()]
        assert torch.equal(batches(9)[1], images.train_labels[sampler.indices(0, 9)])  # a method may take more


def test_a_repeated_batch_is_read_again_only_the_first_time(images, requested):
    with closing(images.batches(Limited(GlobalBatches(images.train_labels, 0, 1, 4), 4), 0, 0)) as batches:
        batches(0)
        batches(0)
        requested.clear()
        for draw in range(1, 4):
            first = batches(draw)[0]
            expected = first.clone()
            first.zero_()
            assert torch.equal(batches(draw)[0], expected)
        assert len(requested) == len({*requested}) <= 3 * 4


def test_a_batch_is_pinned_on_the_gpu_of_its_rank(images, monkeypatch):
    current, pinned_on, empty = threading.local(), [], torch.empty

    def noting(*shape, pin_memory=False, **more):
        pinned_on.extend([getattr(current, "gpu", 0)] * pin_memory)
        return empty(*shape, **more)

    monkeypatch.setattr(torch.cuda, "set_device", lambda device: setattr(current, "gpu", device.index))
    monkeypatch.setattr(torch, "empty", noting)
    images._readers.request("train", 0, 0, range(4), torch.device("cuda", 3))()
    assert pinned_on == [3]
