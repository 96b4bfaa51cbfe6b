"""Test which samples each sampler puts into which batch."""

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.data import sampling
from distsgd.runner.data.sampling import ByLabel, GlobalBatches, LabelSkew, ShardWithReplacement

LABELS = torch.arange(400) % 10
SAMPLERS = (GlobalBatches, ShardWithReplacement, LabelSkew, ByLabel)
sizes = st.integers(1, 60)
small = st.integers(1, 6)


@given(seed=st.integers(0, 9), ranks=small, batch_size=small, spare=sizes, draw=st.integers(0, 100))
def test_k_ranks_see_what_one_rank_with_k_times_the_batch_sees(seed, ranks, batch_size, spare, draw):
    labels = torch.zeros(ranks * batch_size + spare)
    many = GlobalBatches(labels, seed, ranks, batch_size)
    one = GlobalBatches(labels, seed, 1, ranks * batch_size)
    assert many.iterations_per_epoch == one.iterations_per_epoch
    assert many.epoch_of(draw) == one.epoch_of(draw)
    together = torch.cat([many.indices(rank, draw) for rank in range(ranks)])
    assert torch.equal(together, one.indices(0, draw))


@given(seed=st.integers(0, 9), ranks=small, batch_size=small, spare=sizes, epoch=st.integers(0, 5))
def test_an_epoch_shows_no_sample_twice_and_drops_only_the_tail(seed, ranks, batch_size, spare, epoch):
    size = ranks * batch_size + spare
    sampler = GlobalBatches(torch.zeros(size), seed, ranks, batch_size)
    per_epoch = sampler.iterations_per_epoch
    draws = range(epoch * per_epoch, (epoch + 1) * per_epoch)
    seen = torch.cat([sampler.indices(rank, draw) for draw in draws for rank in range(ranks)])
    assert len(seen) == len(seen.unique()) == size - size % (ranks * batch_size)
    assert {sampler.epoch_of(draw) for draw in draws} == {epoch}


def test_the_order_of_many_samples_takes_no_memory(monkeypatch):
    listed = GlobalBatches(torch.zeros(103), 0, 2, 5)
    monkeypatch.setattr(sampling, "MOST_LISTED", 102)
    computed = GlobalBatches(torch.zeros(103), 0, 2, 5)
    for epoch in range(2):
        draws = range(epoch * 10, epoch * 10 + 10)
        seen = torch.cat([computed.indices(rank, draw) for draw in draws for rank in range(2)])
        assert len(seen.unique()) == 100
        assert seen.dtype == listed.indices(0, 0).dtype == torch.int64
    monkeypatch.undo()
    huge = GlobalBatches(torch.zeros(1).expand(10**15), 0, 2, 5)  # too large to store a permutation
    assert huge.indices(1, 10**13).max() < 10**15


@pytest.mark.parametrize("build", SAMPLERS)
def test_any_order_of_draws_gives_the_same(build):
    sampler = build(LABELS, 3, 4, 10)
    asked = [(rank, draw) for rank in range(4) for draw in (0, 25, 9, 10, 11, 1)]
    first = {key: sampler.indices(*key) for key in asked}
    again = build(LABELS, 3, 4, 10)
    other = build(LABELS, 4, 4, 10)
    for key in reversed(asked):
        assert torch.equal(first[key], again.indices(*key))
        assert first[key].shape == (10,)
        assert first[key].dtype == torch.int64
    assert any(not torch.equal(first[key], other.indices(*key)) for key in asked)


@pytest.mark.parametrize("build", SAMPLERS)
def test_epochs_differ(build):
    sampler = build(LABELS, 3, 4, 10)
    assert sampler.iterations_per_epoch == 10
    assert not torch.equal(sampler.indices(0, 0), sampler.indices(0, 10))


def test_shards_with_replacement_are_disjoint_and_fixed():
    sampler = ShardWithReplacement(LABELS[:399], 0, 4, 50)
    assert torch.equal(torch.cat(sampler.shards).sort().values, torch.arange(399))
    assert {len(shard) for shard in sampler.shards} == {99, 100}
    for rank in range(4):
        drawn = torch.cat([sampler.indices(rank, draw) for draw in range(50)])
        # 2,500 uniform draws from 100 miss a given one with probability 1e-11, and must repeat many.
        assert set(drawn.tolist()) == set(sampler.shards[rank].tolist())


@given(seed=st.integers(0, 99), ranks=small, size=sizes, alpha=st.sampled_from([1e-4, 0.1, 1.0, 1e4]))
def test_skewed_shards_are_disjoint_and_equal(seed, ranks, size, alpha):
    labels = torch.arange(ranks * size + seed % ranks) % 7
    shards = LabelSkew(labels, seed, ranks, 1, alpha=alpha).shards
    assert {len(shard) for shard in shards} == {size}
    assert len(torch.cat(shards).unique()) == ranks * size


@given(seed=st.integers(0, 9), epoch=st.integers(0, 3))
def test_an_epoch_of_a_skewed_shard_shows_it_once(seed, epoch):
    sampler = LabelSkew(LABELS, seed, 4, 20)
    for rank in range(4):
        draws = range(epoch * 5, (epoch + 1) * 5)
        seen = torch.cat([sampler.indices(rank, draw) for draw in draws])
        assert torch.equal(seen.sort().values, sampler.shards[rank].sort().values)


@given(ranks=small, size=sizes, spare=small)
def test_shards_by_label_are_equal_and_in_order(ranks, size, spare):
    labels = torch.randint(5, (ranks * size + spare % ranks,), generator=torch.Generator().manual_seed(size))
    shards = ByLabel(labels, 0, ranks, 1).shards
    assert {len(shard) for shard in shards} == {size}
    together = torch.cat([*shards])
    assert len(together.unique()) == ranks * size
    assert torch.equal(labels[together], labels.sort().values[: ranks * size])


def test_alpha_sets_the_skew():
    """Mean over ranks of the largest class's share: towards 1 for small alpha, towards 1/10 for a large one."""
    labels = torch.arange(40_000) % 10

    def share(alpha):
        shards = LabelSkew(labels, 0, 20, 1, alpha=alpha).shards
        return sum((labels[shard].bincount(minlength=10).max() / len(shard)).item() for shard in shards) / len(shards)

    assert share(1e-3) > 0.6
    assert 0.2 < share(0.5) < 0.6
    assert share(1e4) < 0.12


@pytest.mark.parametrize("build", SAMPLERS)
def test_a_batch_larger_than_a_shard_is_refused(build):
    build(LABELS, 0, 8, 50)
    with refused("batch_size", 51, mentions=("8 processes", "gpus_per_node", "batch_size=50")):
        build(LABELS, 0, 8, 51)
    with refused("batch_size", 1, mentions="400 processes"):
        build(LABELS, 0, 401, 1)


@pytest.mark.parametrize("alpha", [0, -1, float("nan"), float("inf")])
def test_alpha_must_be_positive(alpha):
    with refused("sampling.alpha", alpha, mentions="positive"):
        LabelSkew(LABELS, 0, 2, 1, alpha=alpha)
