"""Scripts choose their settings by the device. What may differ between workers works, and the rest is refused."""

import pytest
import torch
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.errors import ConfigError

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]


def tuned_for_cuda(machine, method):
    is_cuda, model = machine.device == "cuda", nn.Linear(4, 4).to(machine.device)
    inner = torch.optim.AdamW(model.parameters(), fused=is_cuda or None, capturable=is_cuda)
    scaler = torch.GradScaler("cuda", enabled=is_cuda)
    optimizer = DistributedOptimizer(inner, model, method, **machine.team)
    try:
        for _ in optimizer.steps(4, scaler):
            scaler.scale(model(torch.ones(4, device=machine.device)).sum()).backward()
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad()
    except ConfigError as error:
        return str(error)
    optimizer.finish()
    return inner.param_groups[0]["fused"], inner.param_groups[0]["capturable"], model.weight.tolist()


@pytest.mark.parametrize("devices", [["cuda", "mps"], ["mps", "cuda"]], ids="+".join)
def test_each_worker_keeps_its_kernels_and_its_scaler(machines, devices):
    found = dict(zip(devices, machines.run(tuned_for_cuda, devices, "local_sgd"), strict=True))
    assert found["cuda"] == (True, True, found["mps"][2])
    assert found["mps"][:2] == (None, False)


def test_a_scaled_gradient_is_unscaled_before_it_is_averaged_with_a_plain_one(machines):
    scaled, plain = machines.run(tuned_for_cuda, ["cuda", "mps"], "allreduce")
    assert scaled[2] == plain[2]


def wrapped(device, team, **conversion):
    model = nn.Conv2d(3, 4, 2).to(device, **conversion)
    return DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model, "local_sgd", **team)


def refusal_of(machine, key, name):
    with pytest.raises(ConfigError) as refusal:
        wrapped(machine.device, machine.team, **{key: getattr(torch, name)} if machine.device == "cuda" else {})
    return str(refusal.value)


@pytest.mark.parametrize(("key", "name"), [("memory_format", "channels_last"), ("dtype", "bfloat16")])
def test_weights_in_another_order_or_type_are_refused(machines, key, name):
    for refusal in machines.run(refusal_of, ["cuda", "cpu"], key, name, backend="gloo"):
        assert refusal.startswith(key)
        assert name in refusal


def test_a_state_in_another_memory_format_is_refused():
    state = wrapped("cpu", {}, memory_format=torch.channels_last).state_dict()
    wrapped("cpu", {}, memory_format=torch.channels_last).load_state_dict(state)
    with pytest.raises(ConfigError, match=r"channels_last .*, but the model has contiguous weights"):
        wrapped("cpu", {}).load_state_dict(state)
