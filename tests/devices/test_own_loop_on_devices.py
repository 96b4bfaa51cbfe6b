"""DistributedOptimizer with real values on stand-ins for "cuda" and "mps", and with workers on different devices."""

import random
from contextlib import nullcontext
from functools import partial
from unittest import mock

import pytest
import stand_in
import torch
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.algorithms.compression.pieces import Room
from distsgd.algorithms.compression.sparsification import FEW_PLACES, random_places
from distsgd.own_loop.script.fingerprints import fingerprint

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
gate = partial(pytest.param, marks=pytest.mark.gate)
MIXED = ["cuda", "mps", "cpu"]
METHODS = {
    "allreduce": {"method": "allreduce"},
    "sparseloco": {"method": "sparseloco", "period": 2},
    "int4": {"method": "diloco", "period": 2, "outer_momentum": 0.3, "compression": "int4"},
    "random_k": {"method": "allreduce", "compression": {"name": "random_k", "kept": 0.9}},
    "power_sgd": {"method": "allreduce", "compression": "power_sgd"},
    "sgp": {"method": "sgp"},
    "auto": {"method": "auto", "total_steps": 12},
}


def loss_of(model, machine, step):
    x = torch.randn(16, 72, generator=torch.Generator().manual_seed(8 * step + machine.rank), device="cpu")
    return (model(x := x.to(machine.device)) - x.sin()).square().mean()


def train(machine, name, is_default=False):
    """Return the final state's values. The model has frozen weights, and BatchNorm's statistics."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(72, 72).requires_grad_(False), nn.Linear(72, 72), nn.BatchNorm1d(72))
    model.to(machine.device)
    torch.set_default_device(machine.device if is_default else None)
    inner = torch.optim.SGD([each for each in model.parameters() if each.requires_grad], 0.125, foreach=False)
    optimizer = DistributedOptimizer(inner, model, **METHODS[name], **machine.team)
    for step in optimizer.steps(12):
        loss_of(model, machine, step).backward()
        optimizer.step()
        optimizer.zero_grad()
        if step == 5:
            optimizer.save(f"{machine.folder}/out")
    optimizer.finish()
    torch.set_default_device(None)
    return {key: value.flatten().tolist() for key, value in model.state_dict().items()}


@pytest.mark.parametrize("name", [gate("sparseloco"), gate("allreduce"), "int4", "random_k", "power_sgd"])
def test_workers_on_three_kinds_of_device_end_with_one_model(machines, name):
    first, *others = machines.run(train, MIXED, name)
    assert others == [first, first]


@pytest.mark.parametrize("devices", [MIXED, ["cuda", "cpu"]], ids="+".join)
@pytest.mark.parametrize("name", ["allreduce", "sparseloco", "int4", "power_sgd", "auto"])
def test_unequal_devices_may_share_a_process_group(machines, name, devices):
    first, *others = machines.run(train, devices, name, backend="gloo")
    assert others == [first] * len(others)


@pytest.mark.parametrize(("device", "backend"), [gate("cuda", "nccl"), ("cuda", "gloo"), gate("mps", "gloo")])
@pytest.mark.parametrize("name", [gate("allreduce"), "sparseloco", "int4", "random_k", "power_sgd", "sgp"])
def test_a_process_group_gives_the_result_of_cpus(machines, name, device, backend):
    first, second = machines.run(train, [device] * 2, name, backend=backend)
    expected, _ = machines.run(train, ["cpu"] * 2, name, backend="gloo")
    assert first == second
    torch.testing.assert_close(first, expected, rtol=0, atol=1e-6 if (device, name) == ("mps", "sparseloco") else 0)


@pytest.mark.parametrize(("device", "backend"), [("cuda", "nccl"), ("cuda", None), ("mps", "gloo")])
@pytest.mark.parametrize("name", ["sparseloco", "power_sgd", "sgp", "auto"])
def test_the_gpu_may_be_the_default_device(machines, name, device, backend):
    first, second = machines.run(train, [device] * 2, name, True, backend=backend)
    assert first == second


class Average:
    """Keeps the tensors that it is given, as diffusers' EMAModel does."""

    def __init__(self, model, is_lazy=False):
        self.state = {"weight": None if is_lazy else model.weight.detach().clone(), "count": torch.zeros(1)}

    def state_dict(self):
        return self.state

    def load_state_dict(self, state):
        self.state = dict(state)

    def places(self):
        return [each.device.type for each in self.state.values()]


def places_after_handover(machine):
    model = nn.Linear(4, 4).to(machine.device)
    average, inner = Average(model), torch.optim.SGD(model.parameters(), torch.tensor(0.1, device=machine.device))
    optimizer = DistributedOptimizer(inner, model, "local_sgd", period=2, **machine.team)
    for _ in optimizer.steps(2, average):
        model(torch.ones(4, device=machine.device)).sum().backward()
        optimizer.step()
    optimizer.finish()
    return [*average.places(), inner.param_groups[0]["lr"].device.type]


@pytest.mark.parametrize("devices", [gate(MIXED), MIXED[::-1]], ids=["from a GPU", "from a CPU"])
def test_a_shared_object_stays_on_each_workers_device(machines, devices):
    assert machines.run(places_after_handover, devices) == [[each, "cpu", each] for each in devices]


def after_loading(machine, is_lazy):
    model = nn.Linear(4, 4).to(machine.device)
    optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters()), model, "local_sgd")
    model(torch.ones(4, device=machine.device)).sum().backward()
    optimizer.step()
    optimizer.save(machine.folder, Average(model))
    drawn = torch.rand(4, device=machine.device).tolist()
    optimizer.load(machine.folder, average := Average(model, is_lazy))
    again = torch.rand(4, device=machine.device).tolist()
    optimizer.finish()
    return average.places(), drawn == again


@pytest.mark.parametrize("is_lazy", [gate(False), True])
@pytest.mark.parametrize("device", ["cuda", "mps"])
def test_loading_restores_the_devices_and_the_gpus_random_numbers(machines, device, is_lazy):
    assert machines.run(after_loading, [device], is_lazy) == [([device, "cpu"], True)]


def shared_numbers(machine):
    x = torch.randn(5_000_003, generator=torch.Generator().manual_seed(0)).to(machine.device)
    checksums = [fingerprint(each) for each in (x, x[:1024], x[:7], x.bfloat16()[1:], x > 0)]
    counts = FEW_PLACES, FEW_PLACES + 1
    return checksums, [random_places(100_000, count, random.Random(0), x.device).tolist() for count in counts]


@pytest.mark.gate
def test_checksums_and_random_places_do_not_depend_on_the_device(machines):
    first, *others = machines.run(shared_numbers, MIXED)
    assert others == [first, first]
    assert len({*first[0]}) == 5


def waits_by_step(machine, name):
    model = nn.Linear(72, 72).to(machine.device)
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model, **METHODS[name])
    waits = []
    for step in range(8):
        loss_of(model, machine, step).backward()
        with stand_in.sync_places(lambda file: "distsgd" in file) as places:
            optimizer.step()
        waits.append(sum(count for place, count in places.items() if "own_loop/worker.py" in place))
    optimizer.finish()
    return waits


@pytest.mark.parametrize("name", ["sparseloco", "int4"])
def test_the_host_waits_once_for_a_compressed_mean_over_nccl(machines, name):
    """Otherwise the script's next collective could time out behind it."""
    assert machines.run(waits_by_step, ["cuda"] * 2, name, backend="nccl") == [[0, 1] * 4] * 2


def is_pinned(machine, has_room):
    def scarce(*shape, pin_memory=False, **options):
        if pin_memory:
            raise RuntimeError("CUDA error: out of memory")
        return empty(*shape, **options)

    empty = torch.empty
    with nullcontext() if has_room else mock.patch.object(torch, "empty", scarce):
        x = Room(offloads=True).new([8], torch.float32, torch.device(machine.device))
    return x.is_cpu, x.is_pinned()


@pytest.mark.parametrize("has_room", [True, False])
def test_offloading_takes_other_memory_if_none_can_be_pinned(machines, has_room):
    assert machines.run(is_pinned, ["cuda"], has_room) == [(True, has_room)]
