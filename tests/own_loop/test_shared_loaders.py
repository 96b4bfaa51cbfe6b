"""A framework's loader is shared out among the machines, whatever its sampler is."""

import itertools
import random

import pytest
import torch
from refusals import refused
from torch.utils.data import DataLoader, IterableDataset, WeightedRandomSampler

from distsgd.integrations.elastic import sources
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.integrations.elastic.team import Team
from distsgd.own_loop.data.shares import Shares


class Shuffled(list):
    def __iter__(self):
        return iter(random.sample(self[:], len(self)))


class Repeating:
    """Like TRL's RepeatSampler."""

    repeat_count = 3

    def __len__(self):
        return 24 * self.repeat_count

    def __iter__(self):
        return (sample for batch in torch.randperm(24).split(2) for sample in batch.tolist() * self.repeat_count)


class Stream(IterableDataset):
    def __iter__(self):
        return iter(range(24))


def shared(make_loader, rank, machines=2):
    loader = SharedLoader(make_loader(), Team("allreduce", {"elastic": True, "rank": rank, "workers": machines}), 0)
    loader.shares = Shares(rank, machines)
    return loader


def trained(loader, count=None):
    used = []
    for batch in itertools.islice(loader, count):
        used.append(batch.tolist())
        loader.shares.end_step()
    return used


@pytest.mark.parametrize(
    "make_loader",
    [
        lambda: DataLoader(range(24), 2, shuffle=True),
        lambda: DataLoader(range(24), 2, shuffle=True, generator=torch.Generator().manual_seed(random.getrandbits(9))),
        lambda: DataLoader(range(24), 2, sampler=Shuffled(range(24))),
        lambda: DataLoader(range(24), 2, sampler=WeightedRandomSampler([1] * 24, 24, replacement=False)),
        lambda: DataLoader(range(24), 2, shuffle=True, num_workers=1, persistent_workers=True),
    ],
    ids=["shuffled", "with a generator", "with Python's random", "weighted", "with a lasting worker"],
)
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_each_epoch_has_each_sample_once_in_a_new_order_and_no_global_generator_moves(make_loader):
    loaders = [shared(make_loader, rank) for rank in range(2)]
    before = random.getstate()
    first, second = ([sample for each in loaders for batch in trained(each) for sample in batch] for _ in range(2))
    assert sorted(first) == sorted(second) == [*range(24)]
    assert (first == second, random.getstate() == before) == (False, True)
    assert loaders[0].described() == loaders[1].described()


def test_batches_that_a_sampler_repeats_stay_together_on_one_machine():
    used = [trained(shared(lambda: DataLoader(range(24), 2, sampler=Repeating()), rank)) for rank in range(2)]
    assert all(each[0::3] == each[1::3] == each[2::3] for each in used)
    assert sorted(sample for each in used for batch in each[::3] for sample in batch) == [*range(24)]


@pytest.mark.parametrize("kept_bytes", [0, sources.KEPT_BYTES])
def test_a_stream_goes_back_to_the_floor_and_begins_again_at_its_end(kept_bytes, monkeypatch):
    monkeypatch.setattr(sources, "KEPT_BYTES", kept_bytes)
    loader = shared(lambda: DataLoader(Stream(), 2), rank=1)
    assert trained(loader, 3) == [[2, 3], [6, 7], [10, 11]]
    loader.shares.go_back([1], floor=2)
    assert [first for first, _ in trained(loader, 12)] == [*range(4, 24, 2), 0, 2]


def test_a_stream_that_cannot_be_read_again_is_refused_at_its_end():
    with refused("the training data", mentions="cannot be read again"):
        trained(shared(lambda: iter(torch.arange(6).split(2)), rank=0))


def test_other_texts_and_labels_are_told_apart_but_not_other_paths_or_rounding():
    def described(**changes):
        sample = {"text": "a b", "label": 1, "file": "/here/a.jpg", "pixels": torch.ones(2)} | changes
        return shared(lambda: DataLoader([sample] * 5), rank=0).described()

    assert described() == described(file="/there/a.jpg", pixels=torch.ones(2) + 1e-7)
    assert described(text="a c") != described() != described(label=2)
