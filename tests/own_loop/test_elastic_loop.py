"""`elastic=True` without failures, and its refusals. test_failing_loops.py kills and freezes workers."""

import contextlib
import os
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import numpy as np
import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, on_ranks, sgd, stored, vector, wrapped
from refusals import refused
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import timing
from distsgd.errors import LoopError
from distsgd.own_loop.elastic.place import Place

METHODS = {
    "allreduce": {},
    "diloco": {"period": 3},
    "hier_avg": {"K1": 2, "K2": 4, "S": 2},
    "allreduce_then_diloco": {"after_steps": 3, "then": {"period": 3}},
    "streaming_diloco": {"period": 4, "compression": "int4"},
    "eager_diloco": {"period": 3},
    "sparseloco": {"period": 3},
    "sparta": {},
    "sgp": {},
    "osgp": {"merge": "exact"},
    "dpsgd": {},
    "noloco": {"period": 3},
}


@pytest.fixture(autouse=True)
def _on_this_machine(monkeypatch):
    monkeypatch.setattr(timing, "LONGEST_BEAT_S", 0.02)  # workers find each other sooner
    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.1)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    for name in ("RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE", "SLURM_ARRAY_TASK_ID"):
        monkeypatch.delenv(name, raising=False)


def alone(folder, method="diloco", **settings):
    return wrapped(method, **{"elastic": folder, "rank": 0, "workers": 1, "detection_s": 60} | settings)


@contextlib.contextmanager
def not_waiting_for_others():
    """Let a worker begin at once. A short timeout_s would do that too, but a slow machine could miss it."""
    with mock.patch.object(timing, "START_S", 0):
        yield


def train(model, optimizer, total, *shared):
    for step in optimizer.steps(total, *shared):
        loss_of(model, step, [optimizer.rank]).backward()
        optimizer.step()
        optimizer.zero_grad()
    return vector(model)


def everything_seen(method, **settings):
    model, optimizer = wrapped(method, network(nn.BatchNorm1d(9), seed=dist.get_rank()), **settings)
    scheduler, scaler, seen = torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.9), torch.GradScaler("cpu"), []
    for step in optimizer.steps(8, scheduler, scaler):
        scaler.scale(loss_of(model, step)).backward()
        scaler.unscale_(optimizer)
        seen.append(nn.utils.clip_grad_norm_(model.parameters(), 0.5)[None])
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
        optimizer.zero_grad()
        if step == 4:
            with optimizer.averaged():
                seen += [vector(model), model[1].running_mean.clone()]
            stored(optimizer.state_dict(all_ranks=True))
        seen.append(vector(model))
    optimizer.finish()
    return torch.cat([*seen, vector(model), model[1].running_var]), optimizer.stats()


@pytest.mark.slow
@on_ranks(2)
def test_without_failures_nothing_changes(tmp_path):
    with mock.patch.dict(os.environ, LOCAL_WORLD_SIZE="2"), mock.patch.object(timing, "LONGEST_BEAT_S", 0.02):
        for method, settings in METHODS.items():  # they share the folder, one after the other
            plain, counted = everything_seen(method, **settings)
            elastic, stats = everything_seen(method, **settings, elastic=tmp_path, detection_s=60)
            assert torch.equal(plain, elastic), method
            assert (stats["steps"], stats["present_share"], stats["steps_lost"]) == (8, 1, 0)
            votes = 2 * 32 * (method == "sparseloco")  # a byte before and after each round. Its messages have only 7
            assert stats["bytes_sent"] == pytest.approx(counted["bytes_sent"] + votes, rel=0.02), method


@on_ranks(2)
def test_a_ddp_wrapper_and_accumulation(tmp_path):
    results = []
    for elastic in (False, tmp_path):
        model, optimizer = wrapped("allreduce", nn.parallel.DistributedDataParallel(network()), elastic=elastic)
        for step in optimizer.steps(3):
            with model.no_sync():
                loss_of(model, step + 10).backward()
            loss_of(model, step).backward()
            optimizer.step()
            optimizer.zero_grad()
        optimizer.finish()
        results.append((vector(model).tolist(), optimizer.stats()["bytes_sent"]))
    assert results[0] == results[1]


def test_steps_counts_like_range(tmp_path):
    model, optimizer = alone(tmp_path)
    optimizer.param_groups[0]["lr"] = np.cos(1.5)  # as a hand-written schedule may set it
    train(model, optimizer, 3)
    steps = optimizer.steps(5)
    assert next(steps) == 3
    with pytest.raises(LoopError, match=r"step\(\)"):
        next(steps)
    with pytest.raises(LoopError, match=r"before steps\(\)"):
        optimizer.load_state_dict(optimizer.state_dict())
    optimizer.finish()


def test_a_group_that_the_script_has_kept_still_sets_the_learning_rate(tmp_path):
    results = []
    for model, optimizer in (wrapped("diloco"), alone(tmp_path)):
        [group] = optimizer.param_groups
        for total in (2, 2, 4):
            for step in optimizer.steps(total):
                group["lr"] = 0.1 * step
                loss_of(model, step, [0]).backward()
                optimizer.step()
        optimizer.finish()
        results.append(vector(model))
    assert torch.equal(*results)


def test_a_checkpoint_that_brings_a_shorter_schedule_says_so(tmp_path, caplog):
    for length in (2, 2, 4):
        model, optimizer = wrapped("diloco")
        optimizer.load(tmp_path, scheduler := torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, length))
        train(model, optimizer, 2)
        optimizer.save(tmp_path, scheduler)
        assert ("CosineAnnealingLR with T_max=2, and not your 4" in caplog.text) == (length == 4)


def test_the_default_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    model, optimizer = alone(True)
    train(model, optimizer, 2)
    optimizer.finish()
    assert (tmp_path / "elastic-team/training-0/final.pt").exists()


@not_waiting_for_others()
def test_a_late_worker_takes_the_final_model(tmp_path):
    model, optimizer = alone(tmp_path, workers=2)  # it starts without rank 1
    train(model, optimizer, 10)
    optimizer.finish()
    late_model, late = alone(tmp_path, rank=1, workers=2)
    with pytest.warns(UserWarning, match="has finished"):
        assert [*late.steps(10)] == []
    late.finish()
    assert torch.equal(vector(late_model), vector(model))
    assert [late.stats()[key] for key in ("steps", "present_share", "steps_lost")] == [10, 0.5, 10]


@not_waiting_for_others()
def abandoned(folder):
    """Leave a training whose workers are all gone, and return a checkpoint of it."""
    model, optimizer = alone(folder, workers=2)
    train(model, optimizer, 5)
    return stored(optimizer.state_dict())


def test_skipped_epochs_do_not_move_the_schedule(tmp_path):
    def rates(folder, saved=None, epochs=4):
        model, optimizer = alone(folder)
        scheduler, seen = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5), {}
        for part, state in zip((optimizer, scheduler), saved or (), strict=False):
            part.load_state_dict(state)
        for epoch in range(epochs):
            for step in optimizer.steps(2 * (epoch + 1), scheduler):
                seen[step] = optimizer.param_groups[0]["lr"]
                loss_of(model, step, [0]).backward()
                optimizer.step()
            with warnings.catch_warnings(action="ignore"):  # torch wants a step of the optimizer first
                scheduler.step()
        saved = stored([optimizer.state_dict(), scheduler.state_dict()])
        optimizer.finish()
        return seen, saved

    (whole, _), (begun, saved) = rates(tmp_path / "whole"), rates(tmp_path / "begun", epochs=2)
    resumed, _ = rates(tmp_path / "resumed", saved)
    assert ([*resumed], begun | resumed) == ([4, 5, 6, 7], whole)


@pytest.mark.parametrize("is_elastic", [False, True])
def test_skipped_epochs_keep_their_checkpoints(is_elastic, tmp_path, caplog):
    def script(epochs):
        model, optimizer = alone(tmp_path / f"team{epochs}") if is_elastic else wrapped("diloco")
        optimizer.load(tmp_path / "epoch2")
        for epoch in range(1, epochs + 1):
            train(model, optimizer, 2 * epoch)
            optimizer.save(tmp_path / f"epoch{epoch}")
        optimizer.finish()
        optimizer.save(tmp_path / f"final{epochs}")
        assert (tmp_path / f"final{epochs}/model.pt").exists()
        return {file: file.read_bytes() for file in tmp_path.glob("epoch1/*")}

    assert script(2) == script(3) == script(1)
    assert (tmp_path / "epoch3/6.complete").exists()
    assert caplog.text.count("does not save into") == 2


def test_saving_the_last_skipped_epoch_again_does_not_move_the_schedule(tmp_path):
    for start in range(3):
        model, optimizer = alone(tmp_path / f"team{start}")
        scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
        assert optimizer.load(tmp_path / f"after{start - 1}", scheduler) == (start > 0)
        assert optimizer.param_groups[0]["lr"] == (0.025 if start else 0.05)
        for step in optimizer.steps(2, scheduler):
            loss_of(model, step, [0]).backward()
            optimizer.step()
        with warnings.catch_warnings(action="ignore"):  # torch wants a step of the optimizer first
            scheduler.step()
        optimizer.save(tmp_path / f"after{start}", scheduler)
        optimizer.finish()


def test_a_loop_shares_the_same_objects_in_each_call_and_no_data(tmp_path):
    model, optimizer = alone(tmp_path)
    loader = torch.utils.data.DataLoader(range(4))
    loader.state_dict = loader.load_state_dict = dict
    with refused("shared", "DataLoader", mentions="same batches"):
        train(model, optimizer, 1, loader)
    train(model, optimizer, 1, first := nn.Sequential())
    with refused("shared", mentions="every call"):
        train(model, optimizer, 2, nn.Sequential())
    train(model, optimizer, 2, first)
    optimizer.finish()


def test_all_end_with_the_weights_that_the_first_has_loaded(tmp_path):
    def run(rank):
        model, optimizer = pairs[rank]
        train(model, optimizer, 3)
        model.load_state_dict(best[rank].state_dict())
        optimizer.finish()
        return vector(model)

    pairs, best = [alone(tmp_path, rank=rank, workers=2) for rank in range(2)], [network(seed=7), network(seed=8)]
    with ThreadPoolExecutor() as pool:
        assert all(torch.equal(x, vector(best[0])) for x in pool.map(run, range(2)))


def test_all_workers_together_begin_again_without_a_checkpoint(tmp_path):
    abandoned(tmp_path)
    optimizers = [alone(tmp_path, rank=rank, workers=2)[1] for rank in range(2)]
    with warnings.catch_warnings(record=True, action="always") as caught, ThreadPoolExecutor() as pool:
        assert [*pool.map(lambda each: next(each.steps(1)), optimizers)] == [0, 0]
        [*pool.map(DistributedOptimizer.finish, optimizers)]
    assert ["begin again" in str(each.message) for each in caught] == [True, True]


def test_workers_must_have_the_same_settings(tmp_path):
    first, second = (alone(tmp_path, rank=rank, workers=2, period=2 + rank)[1] for rank in range(2))
    with ThreadPoolExecutor() as pool:
        pool.submit(next, first.steps(1))
        with refused("method", mentions=["period=2", "period=3"]):
            next(second.steps(1))
    first.finish()


def test_a_rank_cannot_be_taken_twice(tmp_path):
    _, first = alone(tmp_path)
    next(first.steps(1))
    with refused("rank", 0):
        next(alone(tmp_path)[1].steps(1))
    first.finish()


@pytest.mark.parametrize(
    ("key", "settings"),
    [
        ("elastic", {"method": "adpsgd", "workers": 2}),
        ("elastic", {"method": "choco", "workers": 2}),
        ("worker", {"worker": "rack"}),
        ("elastic", {"elastic": 3}),
        ("rank", {"rank": 1}),
        ("rank", {"rank": None, "workers": None}),
        ("rank", {"elastic": False}),
        ("workers", {"workers": None}),
        ("workers", {"workers": 257}),
        ("full_handover", {"full_handover": "yes"}),
        ("detection_s", {"detection_s": 0}),
    ],
)
def test_refusals(key, settings, tmp_path):
    with refused(key):
        alone(tmp_path, **settings)


def test_a_loop_must_use_steps_and_share_its_scheduler_and_scaler(tmp_path):
    model, optimizer = alone(tmp_path, "allreduce")
    scaler = torch.GradScaler("cpu")
    scaler.scale(loss_of(model, 0, [0])).backward()
    with pytest.raises(LoopError, match=r"optimizer\.steps"):
        optimizer.step()
    with refused("shared"):
        next(optimizer.steps(1, 0.1))
    torch.optim.lr_scheduler.StepLR(optimizer, 2)
    with pytest.warns(UserWarning, match="scheduler"):
        next(optimizer.steps(1))
    with pytest.raises(LoopError, match="scaler"):
        scaler.step(optimizer)
    optimizer.finish()


@pytest.mark.parametrize(
    "variables",
    [
        {"RANK": 2, "WORLD_SIZE": 4},
        {f"SLURM_ARRAY_TASK_{name}": value for name, value in {"ID": 5, "MIN": 1, "STEP": 2, "COUNT": 4}.items()},
    ],
)
def test_the_launcher_gives_the_rank(variables, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    place = Place(True, None, None, None, 60)
    assert (place.rank, place.workers) == (2, 4)


@on_ranks(2)
def test_workers_must_have_equally_many_processes(tmp_path):
    with mock.patch.dict(os.environ, GLOO_SOCKET_IFNAME="lo"):
        with refused("rank", mentions="count workers"):  # or each machine would train as rank 0 of 1
            wrapped("diloco", elastic=tmp_path, worker="node")
        _, pair = alone(tmp_path, workers=2, worker="node")
        with not_waiting_for_others():
            next(pair.steps(1))
        with refused("worker", mentions="1 processes"):
            next(alone(tmp_path, rank=1, workers=2)[1].steps(1))
        dist.barrier()
        pair.finish()


class Odd(nn.Module):
    """It has what DDP looks after: a buffer, an unused layer, a layer of another optimizer, and two number types."""

    def __init__(self):
        super().__init__()
        self.body, self.unused, self.head = network().bfloat16(), nn.Linear(2, 2), nn.Linear(1, 1)
        self.register_buffer("level", torch.zeros(1))

    def forward(self, x):
        y = self.head(self.body(x.bfloat16()).float()) - self.level.clone()
        self.level.lerp_(y.detach().mean(), 0.1)
        return y


@on_ranks(2)
def test_allreduce_does_all_that_the_ddp_wrapper_did(tmp_path):
    results = []
    for elastic in (False, tmp_path):
        ddp = nn.parallel.DistributedDataParallel(model := Odd(), find_unused_parameters=True)
        inner = torch.optim.AdamW([*model.body.parameters(), *model.unused.parameters()], weight_decay=0.1)
        with warnings.catch_warnings(action="ignore"):  # of the other optimizer and the two types
            optimizer, other = DistributedOptimizer(inner, ddp, elastic=elastic), sgd(model.head)
        for step in optimizer.steps(4, other):
            loss_of(ddp, step).backward()
            optimizer.step()
            other.step()
            ddp.zero_grad()
        results.append((vector(model).tolist(), model.level.item(), optimizer.stats()["bytes_sent"]))
        optimizer.finish()
    assert results[0][:2] == results[1][:2]
    assert results[1][2] == pytest.approx(results[0][2], rel=0.1)


def test_workers_with_checkpoints_of_different_steps_take_the_newest(tmp_path):
    saved = abandoned(tmp_path / "old")
    optimizers = [alone(tmp_path, rank=rank, workers=2)[1] for rank in range(2)]
    optimizers[1].load_state_dict(saved)
    with ThreadPoolExecutor() as pool:
        assert [*pool.map(lambda each: next(each.steps(10)), optimizers)] == [5, 5]
        [*pool.map(DistributedOptimizer.finish, optimizers)]


@pytest.mark.slow
@on_ranks(2)
def test_the_processes_of_a_worker_load_the_same_save_while_others_replace_it(tmp_path):
    place = {"workers": 2, "worker": "node"}
    model, first = alone(tmp_path / "first", **place)
    with not_waiting_for_others():
        train(model, first, 2)
    first.save(tmp_path / "saves")
    first.finish()
    _, second = alone(tmp_path / "second", rank=1, **place)
    failures = [FileNotFoundError] * dist.get_rank()  # only the second process finds its file gone
    with mock.patch.object(torch, "load", side_effect=[*failures, *[mock.DEFAULT] * 2], wraps=torch.load):
        assert second.load(tmp_path / "saves")
    assert second.stats()["steps"] == 2
