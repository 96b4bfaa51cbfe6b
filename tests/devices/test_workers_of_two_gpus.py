"""Workers of several processes, and the memory of uncompressed means over NCCL."""

import gc

import pytest
import torch
import torch.distributed as dist
from runs import counts_from_now
from small_pieces import small_pieces
from torch import nn
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import fully_shard

from distsgd import DistributedOptimizer

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]


def take_steps(model, optimizer, device, width, steps):
    for step in range(steps):
        x = torch.randn(4, width, generator=torch.Generator().manual_seed(10 * step + dist.get_rank()))
        model(x.to(device)).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()


def in_pairs(machine, settings, is_sharded):
    """Odd sizes leave parameters outside of the flat vector on a GPU. The training ends in the middle of a round."""
    found, pair = [], dist.new_subgroups(2)[0]
    for device in (machine.device, "cpu"):
        torch.manual_seed(0)
        model = nn.Sequential(nn.Linear(13, 25), nn.Linear(25, 13)).to(device)
        if is_sharded:
            fully_shard(model, mesh=DeviceMesh.from_group(pair, device))
        inner = torch.optim.SGD(model.parameters(), 0.125, foreach=False)
        optimizer = DistributedOptimizer(inner, model, **settings, worker=pair, timeout_s=60)
        take_steps(model, optimizer, device, 13, steps=4)
        optimizer.finish()
        found.append([(x.to_local() if is_sharded else x).tolist() for x in model.parameters()])
    return found


@pytest.mark.parametrize(
    ("settings", "is_sharded"),
    [
        ({"method": "diloco", "period": 3}, False),
        ({"method": "streaming_diloco", "period": 6, "fragments": 2, "overlap": 1, "compression": "int4"}, False),
        ({"method": "sparseloco", "period": 3}, False),
        ({"method": "diloco", "period": 3, "compression": "int4"}, True),
    ],
    ids=str,
)
def test_workers_of_two_gpus_end_with_the_weights_of_cpus(machines, settings, is_sharded):
    for on_gpu, on_cpu in machines.run(in_pairs, ["cuda"] * 4, settings, is_sharded, backend="cpu:gloo,cuda:nccl"):
        assert on_gpu == on_cpu


def peak_of(machine, settings):
    gc.collect()
    counts = counts_from_now()
    model = nn.Sequential(*(nn.Linear(128, 128) for _ in range(16))).to(machine.device)
    with small_pieces():
        optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters(), fused=True), model, period=2, **settings)
        take_steps(model, optimizer, machine.device, 128, steps=6)
        optimizer.finish()
    return counts()["peak"] / sum(each.nbytes for each in model.parameters())


@pytest.mark.parametrize(
    ("settings", "limit"),
    [
        ({"method": "local_sgd"}, 4.3),
        ({"method": "diloco"}, 6.3),
        ({"method": "diloco", "offload": True}, 4.3),
        ({"method": "diloco", "offload": True, "compression": "int8"}, 4.5),
    ],
    ids=str,
)
def test_the_manuals_limits_of_memory_hold_over_nccl(machines, settings, limit):
    assert all(4 <= peak <= limit for peak in machines.run(peak_of, ["cuda"] * 2, settings, backend="nccl"))
