"""Two workers of two processes each train like two workers of one process with twice the batch."""

import os
from functools import cache

import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, stored, train, vector, wrapped
from rank_pool import run_processes
from refusals import refused
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel


def own_mesh():
    return init_device_mesh("cpu", (2, 2), mesh_dim_names=("workers", "shards"))["shards"]


def sharded(mesh):
    model = network()
    for module in (model[0], model):  # the last layer has one row, so one of its shards is empty
        fully_shard(module, mesh=mesh)
        if torch.__version__ < "2.9":  # its gloo returns the sum when FSDP2 asks for the mean
            module.set_force_sum_reduction_for_comms(True)
    return model


def adamw(model):
    return torch.optim.AdamW(model.parameters(), lr=0.01)


def muon(model):
    matrices, rest = ([each for each in model.parameters() if each.dim() == dim] for dim in (2, 1))
    return [torch.optim.Muon(matrices), torch.optim.AdamW(rest)]


def script(method, inside):
    """Return the weights after each step, the averaged model's loss, and the final weights."""
    rank, seen = dist.get_rank(), []
    worker, ranks = (own_mesh(), None) if inside else (None, [2 * rank, 2 * rank + 1])
    model = sharded(worker) if inside == "FSDP2" else network()
    if inside == "DDP":
        model = DistributedDataParallel(model, process_group=(worker := worker.get_group()))
    _, optimizer = wrapped(method, model, adamw, worker=worker)
    for step in range(19):
        loss_of(model, step, ranks).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        optimizer.step()
        optimizer.zero_grad()
        seen.append(vector(model))
        if step == 10:
            with optimizer.averaged(), torch.no_grad():
                seen.append(loss_of(model, 99, [0])[None])
    optimizer.finish()
    return torch.cat([*seen, vector(model)])


@cache
def with_one_process_per_worker(method):
    return torch.stack(run_processes(script, 2, method, None))


SLOW = [pytest.param(method, marks=pytest.mark.slow) for method in ("diloco", "sgp", "local_sgd", "gradient_tracking")]


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("inside", ["FSDP2", "DDP"])
@pytest.mark.parametrize("method", ["allreduce", "streaming_diloco", *SLOW])
def test_two_processes_act_as_one_worker(method, inside):
    expected = with_one_process_per_worker(method).repeat_interleave(2, dim=0)
    torch.testing.assert_close(torch.stack(run_processes(script, 4, method, inside)), expected, rtol=0, atol=1e-6)


@on_ranks(4)
def test_shards_resume_exactly_and_only_from_their_own_file():
    mesh = own_mesh()
    model, optimizer = wrapped("streaming_diloco", sharded(mesh), adamw, worker=mesh)
    train(model, optimizer, 8)
    saved = stored(optimizer.state_dict())
    other, resumed = wrapped("streaming_diloco", sharded(mesh), adamw, worker=mesh)
    with refused("state_dict", mentions="its own file"):
        resumed.load_state_dict([stored(saved, rank) for rank in (1, 0)][dist.get_rank() % 2])
    resumed.load_state_dict(saved)
    assert torch.equal(train(other, resumed, range(8, 18)), train(model, optimizer, range(8, 18)))


@on_ranks(4)
def test_what_cannot_work_with_several_processes_is_refused():
    mesh = own_mesh()
    with refused("compression", "PowerSGD", mentions="whole layers"):
        wrapped("allreduce", sharded(mesh), worker=mesh, compression="power_sgd")
    with refused("method", "decoupled_momentum", mentions="whole layers"):
        wrapped("decoupled_momentum", sharded(mesh), lambda model: torch.optim.SGD(model.parameters()), worker=mesh)
    with refused("worker", mentions="same mesh"):
        wrapped("diloco", sharded(mesh))
    with refused("worker", mentions="DDP's process group"):
        wrapped("diloco", DistributedDataParallel(network(), process_group=mesh.get_group()))
    with refused("worker", [[0, 1], [2], [3]]):
        wrapped("diloco", worker=mesh if dist.get_rank() < 2 else None)
    with refused("method", "adpsgd", mentions="one process"):
        wrapped("adpsgd", worker=mesh)


@pytest.mark.skipif(not hasattr(torch.optim, "Muon"), reason="torch has Muon since 2.9")
@on_ranks(4)
def test_muon_is_refused_on_shards():
    with refused("optimizer", "Muon", mentions="whole layers"):
        wrapped("muloco", sharded(mesh := own_mesh()), muon, worker=mesh)


@on_ranks(2)
def test_the_batched_exchange_for_gpus_equals_the_direct_one():
    model, optimizer = wrapped("sgp")
    optimizer._participant._stepper.worker.mesh.host_staged = False
    assert torch.equal(train(model, optimizer, 3), train(*wrapped("sgp"), 3))


@pytest.mark.parametrize("is_elastic", [False, True])
@on_ranks(4)
def test_a_copy_of_local_shards_is_averaged_shard_by_shard(tmp_path, is_elastic):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    mesh = own_mesh()
    model, optimizer = wrapped("local_sgd", sharded(mesh), worker=mesh, period=4, elastic=is_elastic and tmp_path)
    train(model, optimizer, optimizer.steps(2))
    copy = [each.detach().to_local().clone() for each in model.parameters()]
    optimizer.finish(copy)
    torch.testing.assert_close(copy, [each.to_local() for each in model.parameters()])


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("method", "compression", "is_elastic"),
    [
        ("sparseloco", None, False),
        ("sparseloco", None, True),
        ("streaming_diloco", "int4", False),
        ("allreduce", "random_k", False),
        ("error_reset", "sign", False),
        ("choco", "top_k", False),
    ],
)
@on_ranks(4)
def test_compression_works_if_a_process_holds_no_trained_weights(tmp_path, method, compression, is_elastic):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    model = sharded(mesh := own_mesh())
    for layer in (model[0], model[2]):
        layer.requires_grad_(False)
    _, optimizer = wrapped(method, model, worker=mesh, compression=compression, elastic=is_elastic and tmp_path)
    before = vector(model)
    train(model, optimizer, optimizer.steps(9))
    optimizer.finish()
    after = of_all(vector(model))
    assert (after == after[0]).all()
    assert not torch.equal(after[0], before)
