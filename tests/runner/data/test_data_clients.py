"""The splits of federated papers: two shards for each client, and the clients that the data name."""

import numpy as np
import pytest
import torch
from refusals import refused

from distsgd.runner.data.dataset import InMemory
from distsgd.runner.data.splits import label_shards, natural


def test_most_of_mcmahans_clients_have_two_classes():
    labels = np.arange(60_000) % 10
    shards = label_shards(labels, 100)
    classes = [len(np.unique(labels[each])) for each in shards]
    assert {*map(len, shards)} == {600}
    assert max(classes) == 2
    assert classes.count(2) > 80
    assert not np.array_equal(shards, label_shards(labels, 100, seed=1))


@pytest.mark.parametrize(("workers", "shards"), [(7, 1), (7, 3), (101, 1)])
def test_label_shards_use_every_sample_once(workers, shards):
    dealt = label_shards(np.arange(101) % 10, workers, shards=shards)
    assert sorted(np.concatenate(dealt)) == [*range(101)]
    assert len(dealt) == workers


@pytest.mark.parametrize("shards", [0, 11])
def test_too_few_or_too_many_label_shards_are_refused(shards):
    with refused("sampling.shards", shards, mentions=["1 to 10"]):
        label_shards(np.arange(100), 10, shards=shards)


def with_clients(train, test):
    return InMemory((torch.eye(4), [0, 1, 0, 1]), (torch.eye(4)[:3], [0, 1, 0]), classes=2, clients=(train, test))


def test_clients_are_numbered_by_their_names_in_both_sets():
    data = with_clients(["eve", "bob", "eve", "dan"], ["dan", "zoe", "amy"])
    assert data.train_clients.tolist() == [2, 0, 2, 1]
    assert data.test_clients.tolist() == [1, -1, -1]
    assert with_clients([5, 5, 9, 9], None).test_clients is None
    assert with_clients([5, 5, 9, 9], None).fingerprint() != with_clients([5, 9, 9, 9], None).fingerprint()
    with refused("dataset", mentions=["training clients", "4 samples"]):
        with_clients([1, 2], None)


def test_a_natural_split_keeps_each_client_whole():
    clients = np.array([2, 0, 2, 1])
    assert [each.tolist() for each in natural(clients, 3, train_clients=clients)] == [[1], [3], [0, 2]]
    assert [each.tolist() for each in natural(clients, 2, train_clients=clients)] == [[0, 1, 2], [3]]
    with refused("sampling", "natural", mentions=["3 clients", "4 workers"]):
        natural(clients, 4, train_clients=clients)
    with refused("sampling", "natural", mentions=["dataset.client"]):
        natural(clients, 2)
