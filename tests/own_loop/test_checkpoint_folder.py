"""`optimizer.save` and `optimizer.load`."""

import os
import random
import shutil
from fractions import Fraction
from unittest import mock

import numpy as np
import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, train, vector, wrapped
from rank_pool import run_processes
from refusals import refused
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel

from distsgd.core.elastic import timing
from distsgd.errors import LoopError


def diloco(model=None, **settings):
    return wrapped("diloco", model, period=3, **settings)


def names_in(folder):
    return sorted(path.name for path in folder.iterdir())


def script(folder, method, settings, seed, stop):
    """Start or resume, with every source of random numbers, and a frozen layer that depends on the seed."""
    model = network(nn.BatchNorm1d(9), nn.Dropout(0.2), seed=seed)
    model[0].requires_grad_(False)
    model, optimizer = wrapped(method, model, **settings)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: np.cos(step / 9))
    scaler, generator = torch.GradScaler("cpu", growth_interval=2), torch.Generator()
    for set_seed in (torch.manual_seed, random.seed, np.random.seed, generator.manual_seed):
        set_seed(seed + dist.get_rank())
    has_resumed = optimizer.load(folder, scheduler, scaler, generator)
    for step in optimizer.steps(stop):
        noise = random.random() + np.random.rand() + torch.rand((), generator=generator)
        scaler.scale(loss_of(model, step) * noise).backward()
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
        optimizer.zero_grad()
        if step % 2 and stop == 4:
            optimizer.save(folder, scheduler, scaler, generator)
    optimizer.finish()
    return has_resumed, vector(model).tolist(), model[1].running_var.tolist(), scaler.get_scale()


@pytest.mark.slow
@on_ranks(2)
def test_the_same_script_starts_and_resumes_bit_for_bit_without_a_shared_disk(tmp_path):
    for method, settings in {"allreduce": {}, "diloco": {"period": 3}, "osgp": {"merge": "exact"}}.items():
        folder = tmp_path / method / f"machine{dist.get_rank()}"
        has_resumed, *whole = script(folder, method, settings, seed=0, stop=8)
        assert not has_resumed
        script(folder, method, settings, seed=0, stop=4)
        own = ["4.complete", f"4.rank{dist.get_rank()}-of-2.pt"]
        assert names_in(folder) == own + ["model.pt"] * (dist.get_rank() == 0)
        assert script(folder, method, settings, seed=5, stop=8) == (True, *whole), method


def test_one_process_without_a_group_saves_and_resumes(tmp_path):
    (model, optimizer), (other, resumed) = diloco(), diloco(network(seed=1))
    assert not optimizer.load(tmp_path / "new")
    train(model, optimizer, 4, [0])
    optimizer.save(tmp_path / "new")
    assert resumed.load(tmp_path / "new")
    assert torch.equal(train(other, resumed, range(4, 7), [0]), train(model, optimizer, range(4, 7), [0]))
    optimizer.finish()
    resumed.finish()


@on_ranks(2)
def test_a_parameter_that_ddp_ignores_stays_each_ranks_own(tmp_path):
    def with_expert():
        DistributedDataParallel._set_params_and_buffers_to_ignore_for_model(model := network(), ["2.weight"])
        return diloco(DistributedDataParallel(model))

    model, optimizer = with_expert()
    train(model, optimizer, 4)
    with mock.patch("logging.Logger._log") as log:
        optimizer.save(tmp_path)
    log.assert_not_called()  # there is no note that the script saves one worker's model
    expected = train(model, optimizer, range(4, 6))
    assert not torch.equal(*of_all(model.module[2].weight.detach()))
    other, resumed = with_expert()
    assert resumed.load(tmp_path)
    assert torch.equal(train(other, resumed, range(4, 6)), expected)


class Outer(nn.Module):
    def __init__(self, seed=0):
        super().__init__()
        self.module = network(nn.BatchNorm1d(9), seed=seed)  # this name is no wrapper's
        self.module[0].requires_grad_(False)

    def forward(self, x):
        return self.module(x)


@pytest.mark.slow
@on_ranks(2)
def test_the_plain_class_loads_the_average_and_resumes(tmp_path):
    model = Outer()
    model.module[3] = torch.compile(model.module[3])
    with torch.compiler.set_stance("force_eager"):
        ddp, optimizer = diloco(torch.compile(DistributedDataParallel(model)))
        own = train(ddp, optimizer, 4)
        optimizer.save(tmp_path)
        assert torch.equal(vector(model), own)
        (plain := Outer(seed=1)).load_state_dict(weights := torch.load(tmp_path / "model.pt"))
        assert weights._metadata == plain.state_dict()._metadata
        assert torch.equal(vector(plain), of_all(own).mean(0))
        assert torch.equal(plain.module[1].running_mean, of_all(model.module[1].running_mean).mean(0))
        expected = train(ddp, optimizer, range(4, 7))
    for other in (Outer(seed=1), DistributedDataParallel(Outer(seed=1))):
        _, resumed = diloco(other)
        assert resumed.load(tmp_path)
        assert torch.equal(train(other, resumed, range(4, 7)), expected)


@on_ranks(2)
def test_saving_inside_averaged_twice_in_a_step_and_after_finish(tmp_path):
    model, optimizer = diloco()
    own = train(model, optimizer, 4)
    optimizer.save(tmp_path)
    with optimizer.averaged():
        optimizer.save(tmp_path)
    other, resumed = diloco()
    assert resumed.load(tmp_path)
    assert torch.equal(vector(other), own)
    optimizer.finish()
    optimizer.save(tmp_path)
    assert names_in(tmp_path) == ["6.complete", "6.rank0-of-2.pt", "6.rank1-of-2.pt", "model.pt"]
    torch.testing.assert_close(torch.load(tmp_path / "model.pt"), model.state_dict(), rtol=0, atol=0)


@pytest.mark.slow
@on_ranks(2)
def test_a_save_that_stops_anywhere_leaves_a_complete_checkpoint(tmp_path):
    """Copy each machine's folder whenever a file is about to change, and resume from each pair that can occur."""
    folder, copies = tmp_path / f"machine{dist.get_rank()}", {0: [], 1: [], 2: []}
    model, optimizer = diloco()
    weights = {2: train(model, optimizer, 2)}
    optimizer.save(folder)
    weights[4] = train(model, optimizer, range(2, 4))

    def copy_first(call):
        def copy_and_call(*args, **kwargs):
            stage = len([*folder.glob("4.*")])  # nothing, the rank's file, and the mark too
            copies[stage].append(shutil.copytree(folder, f"{folder}-{stage}-{len(copies[stage])}"))
            return call(*args, **kwargs)

        return copy_and_call

    with mock.patch.multiple(os, replace=copy_first(os.replace), unlink=copy_first(os.unlink)):
        optimizer.save(folder)
    for stages, step in {(0, 0): 2, (0, 1): 2, (1, 0): 2, (1, 1): 2, (1, 2): 4, (2, 1): 4, (2, 2): 4}.items():
        for index in (0, -1):
            assert optimizer.load(copies[stages[dist.get_rank()]][index])
            assert optimizer.stats()["steps"] == step
            assert torch.equal(vector(model), weights[step])


@on_ranks(2)
def test_if_one_rank_cannot_write_or_read_all_raise(tmp_path):
    model, optimizer = diloco()
    full_disk = mock.patch.object(os, "fsync", side_effect=OSError("disk full") if dist.get_rank() else None)
    with full_disk, pytest.raises(LoopError, match=r"rank 1 could not save.*disk full"):
        optimizer.save(tmp_path)
    assert not optimizer.load(tmp_path)
    saved = train(model, optimizer, 2)
    optimizer.save(tmp_path)
    train(model, optimizer, range(2, 4))
    with full_disk, pytest.raises(LoopError, match="disk full"):
        optimizer.save(tmp_path)
    assert optimizer.load(tmp_path)
    assert torch.equal(vector(model), saved)

    file = tmp_path / "2.rank1-of-2.pt"
    for damage in (lambda: file.write_bytes(file.read_bytes()[:999]), file.unlink):
        if dist.get_rank():
            damage()
        with pytest.raises((LoopError, ValueError), match="rank 1"):
            optimizer.load(tmp_path)


@on_ranks(2)
def test_wrong_arguments_and_mixed_folders_are_refused(tmp_path):
    model, optimizer = diloco()
    for wrong in (3, model, optimizer):
        with refused("objects", type(wrong).__name__):
            optimizer.save(tmp_path, wrong)
    with refused("folder", None):
        optimizer.load(None)
    with pytest.raises(ValueError, match=r"fractions\.Fraction"):  # now, and not when the run must resume
        optimizer.save(tmp_path, mock.Mock(state_dict=lambda: Fraction(1, 3)))
    for name in "ab":
        optimizer.save(tmp_path / name, torch.Generator())
    with refused("objects", [], mentions="Generator"):
        optimizer.load(tmp_path / "a")
    with refused("folder", mentions="different trainings"):
        optimizer.load(tmp_path / "ab"[dist.get_rank()], torch.Generator())


def with_other_workers(folder, saves):
    model, optimizer = diloco()
    generator = torch.Generator().manual_seed(dist.get_rank())
    if saves:
        train(model, optimizer, 4)
        optimizer.save(folder, generator)
    else:
        with mock.patch("warnings.warn") as warn:
            assert optimizer.load(folder, generator)
        assert ("another worker's state" in str(warn.call_args)) == (dist.get_rank() == 0)
    assert generator.initial_seed() == dist.get_rank()  # no two workers draw the same batches
    result = vector(model).tolist()
    optimizer.finish()
    return result


@pytest.mark.slow
@pytest.mark.multiproc
def test_another_number_of_workers_resumes(tmp_path):
    two = run_processes(with_other_workers, 2, tmp_path, True)
    assert run_processes(with_other_workers, 4, tmp_path, False) == two * 2
    four = run_processes(with_other_workers, 4, tmp_path, True)
    assert run_processes(with_other_workers, 2, tmp_path, False) == four[:2]


@pytest.mark.multiproc
def test_a_copy_of_another_ranks_file_replaces_a_lost_one(tmp_path):
    first, _ = run_processes(with_other_workers, 2, tmp_path, True)
    shutil.copy(tmp_path / "4.rank0-of-2.pt", tmp_path / "4.rank1-of-2.pt")
    assert run_processes(with_other_workers, 2, tmp_path, False) == [first, first]


@on_ranks(4)
def test_fsdp2_saves_whole_tensors_and_resumes_its_shards(tmp_path):
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("workers", "shards"))["shards"]

    def sharded(seed):
        model = network(seed=seed)
        model[0].requires_grad_(False)
        return diloco(fully_shard(model, mesh=mesh), worker=mesh)

    model, optimizer = sharded(0)
    own = train(model, optimizer, 4)
    optimizer.save(tmp_path)
    (plain := network(seed=1)).load_state_dict(torch.load(tmp_path / "model.pt"))
    assert torch.equal(vector(plain), of_all(own)[::2].mean(0))
    other, resumed = sharded(1)
    assert resumed.load(tmp_path)
    assert torch.equal(train(other, resumed, range(4, 7)), train(model, optimizer, range(4, 7)))


@pytest.mark.slow
@on_ranks(4)
def test_fsdp2_resumes_from_the_shards_of_another_worker(tmp_path):
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("workers", "shards"))["shards"]
    (model, optimizer), (other, resumed) = (
        wrapped("allreduce", fully_shard(network(seed=seed), mesh=mesh), worker=mesh) for seed in range(2)
    )
    train(model, optimizer, 2)
    optimizer.save(tmp_path)
    if (rank := dist.get_rank()) >= 2:
        shutil.copy(tmp_path / f"2.rank{rank - 2}-of-4.pt", tmp_path / f"2.rank{rank}-of-4.pt")
    assert resumed.load(tmp_path)
    for states in zip(resumed.state.values(), optimizer.state.values(), strict=True):
        assert torch.equal(*(each["momentum_buffer"].full_tensor() for each in states))
    assert torch.equal(train(other, resumed, range(2, 4)), train(model, optimizer, range(2, 4)))


def with_sharded_copy(folder):
    mesh = init_device_mesh("cpu", (dist.get_world_size() // 2, 2), mesh_dim_names=("workers", "shards"))["shards"]
    model, copy = (fully_shard(network(seed=dist.get_world_size()), mesh=mesh) for _ in range(2))
    _, optimizer = wrapped("allreduce", model, worker=mesh)
    if not optimizer.load(folder, copy):
        train(model, optimizer, 1)
        optimizer.save(folder, copy)
    optimizer.finish()
    return vector(copy).tolist()


@pytest.mark.multiproc
def test_a_sharded_copy_resumes_with_fewer_workers(tmp_path):
    saved = run_processes(with_sharded_copy, 4, tmp_path)
    assert run_processes(with_sharded_copy, 2, tmp_path) == saved[:2]


@mock.patch.object(timing, "LONGEST_BEAT_S", 0.02)
@mock.patch.object(timing, "SHORTEST_DEATH_S", 0.1)
def elastic_training(folder, name, stop, is_absent=False):
    with mock.patch.dict(os.environ, GLOO_SOCKET_IFNAME="lo"):
        place = {"rank": dist.get_rank(), "workers": 2} if name != "alone" else {"rank": 0, "workers": 1}
        model, optimizer = diloco(elastic=folder / name, detection_s=60, **place)
    optimizer.load(folder / "checkpoint")
    for step in optimizer.steps(stop):
        if is_absent and step == 3:
            return optimizer._participant._stepper.close()
        loss_of(model, step).backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % 2:
            optimizer.save(folder / "checkpoint")
    return model, optimizer


@on_ranks(2)
def test_with_elastic_the_others_save_for_an_absent_rank_0(tmp_path):
    if result := elastic_training(tmp_path, "team", 8, is_absent=dist.get_rank() == 0):
        model, optimizer = result
        assert names_in(tmp_path / "checkpoint") == ["8.complete", "8.rank1-of-2.pt", "model.json", "model.pt"]
        weights = torch.load(tmp_path / "checkpoint/model.pt")
        torch.testing.assert_close(weights, model.state_dict(), rtol=0, atol=0)
        other, resumed = elastic_training(tmp_path, "alone", 8)
        assert resumed.stats()["steps"] == 8
        assert torch.equal(vector(other), vector(model))
        assert optimizer.stats()["present_share"] < 1
