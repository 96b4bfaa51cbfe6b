"""The data is shared out once per epoch, and no change of the members leaves a batch out."""

import itertools
from types import SimpleNamespace

import pytest
import torch
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from refusals import refused
from torch.utils.data import DataLoader

from distsgd import DistributedOptimizer
from distsgd.own_loop.data.sampler import SharedSampler
from distsgd.own_loop.data.shares import Shares


class Worker:
    """Its loader draws `ahead`. It hears of a change some steps late, but before the round ends."""

    def __init__(self, rank, workers, ahead, floor=0):
        self.shares, self.ahead, self.drawn, self.unmerged = Shares(rank, workers), ahead, [], []
        self.shares.per_step = 1
        self.shares.take_over(floor)

    def step(self, members):
        if members is not None and members != self.shares.members:
            self.shares.go_back(members, self.shares.floor)
        while len(self.drawn) <= self.ahead:
            self.drawn.append(self.shares.draw())
        self.unmerged.append(self.drawn.pop(0))
        self.shares.end_step()


@seed(0)
@settings(max_examples=150, deadline=None)
@given(st.data(), st.integers(1, 4), st.integers(1, 5))
def test_no_batch_below_a_floor_is_missing_and_a_change_repeats_only_a_few(data, first, period):
    ahead = st.integers(0, 6)
    workers = {rank: Worker(rank, first, data.draw(ahead)) for rank in range(first)}
    merged, heard, changes = [], {}, 0
    for number in range(20):
        if number < 12 and data.draw(st.booleans()):
            rank, changes = data.draw(st.integers(0, 4)), changes + 1
            if rank not in workers:
                workers[rank] = Worker(rank, first, data.draw(ahead), workers[min(workers)].shares.floor)
            elif len(workers) > 1:
                workers.pop(rank).step(None)
                heard.pop(rank, None)
        for each in workers.values():
            late = data.draw(st.integers(0, period - 1))
            for step in range(period):
                each.step(sorted(workers) if step >= late else None)
        for rank, each in workers.items():
            merged, each.unmerged = merged + each.unmerged, []
            each.shares.end_round()
            each.shares.hear([heard.get(other) for other in workers if other != rank])
            assert {*range(each.shares.floor)} <= {*merged}
        heard = {rank: each.shares.progress for rank, each in workers.items()}
    assert len(merged) - len({*merged}) <= changes * 5 * (3 * period + 7)
    assert changes or sorted(merged) == [*range(20 * period * first)]


@pytest.mark.parametrize(("samples", "workers", "processes", "per_step"), [(96, 2, 1, 1), (96, 2, 2, 3), (50, 3, 2, 1)])
def test_an_epoch_has_each_sample_and_fills_up_only_its_last_step(samples, workers, processes, per_step):
    def epochs(rank, process):
        layout = SimpleNamespace(local_rank=process, row=range(processes), sharers=workers)
        sampler = SharedSampler(Shares(rank, workers), layout, samples, 4, per_step, seed=0)
        batches, length = iter(sampler), sampler.steps_per_epoch * per_step
        return [[sample for batch in itertools.islice(batches, length) for sample in batch] for _ in range(2)]

    parts = [epochs(rank, process) for rank in range(workers) for process in range(processes)]
    first, second = ([sample for part in parts for sample in part[epoch]] for epoch in range(2))
    assert {*first} == {*second} == {*range(samples)}
    assert 0 <= len(first) - samples < 4 * workers * processes * per_step
    assert first != second


def train(folder, steps):
    model, used = torch.nn.Linear(1, 1), []
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model, "local_sgd")
    optimizer.load(folder)
    loader = DataLoader(range(10), batch_sampler=optimizer.sampler(10, 2))
    next(iter(loader))  # a look at the data uses nothing up
    for _, batch in zip(optimizer.steps(steps), loader, strict=False):
        model(batch[:, None].float()).sum().backward()
        optimizer.step()
        used.append(batch.tolist())
    optimizer.save(folder)
    return used


def test_a_resumed_loop_goes_on_with_the_next_batch(tmp_path):
    assert train(tmp_path / "a", 3) + train(tmp_path / "a", 12) == train(tmp_path / "b", 12)


@pytest.mark.parametrize(("key", "data", "batch_size"), [("data", iter([]), 2), ("data", 0, 2), ("batch_size", 5, 0)])
def test_wrong_sizes_are_refused(key, data, batch_size):
    model = torch.nn.Linear(1, 1)
    with refused(key):
        DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model).sampler(data, batch_size)
