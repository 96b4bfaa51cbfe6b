"""The stand-in captures and replays CUDA graphs as a GPU does."""

import copy
from contextlib import contextmanager

import pytest
import torch
from torch import nn

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]


@contextmanager
def captured():
    graph, stream = torch.cuda.CUDAGraph(), torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(stream):
        graph.capture_begin(pool=torch.cuda.graph_pool_handle(), capture_error_mode="thread_local")
        try:
            assert torch.cuda.is_current_stream_capturing()
            yield graph
        finally:
            graph.capture_end()
    assert not torch.cuda.is_current_stream_capturing()


def a_replay_equals_an_eager_pass(machine):
    layers = nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.ReLU(inplace=True), nn.Dropout(), nn.Flatten(), nn.Linear(16, 2)
    model = nn.Sequential(*layers).cuda()
    eager, x = copy.deepcopy(model), torch.randn(5, 3, 4, 4, device="cuda")
    own, other, default = torch.Generator("cuda"), torch.Generator("cuda"), torch.cuda.default_generators[0]

    def gradients(model):
        with torch.autocast("cuda", torch.bfloat16):
            loss = model(x + torch.rand(x.shape, device="cuda", generator=other)).float().square().mean()
        return torch.autograd.grad(loss, [*model.parameters()])

    found = [torch.zeros_like(each) for each in model.parameters()]
    before, states = default.graphsafe_get_state(), [each.get_state() for each in (own, other, default)]
    default.graphsafe_set_state(own)
    with captured() as graph:
        torch._foreach_copy_(found, gradients(model))
    default.graphsafe_set_state(before)
    assert all(map(torch.equal, states, [each.get_state() for each in (own, other, default)]))
    assert not any(each.any() for each in found)

    model.forward = None
    for seed in range(3):
        x.normal_()
        own.manual_seed(seed), other.manual_seed(10 + seed)
        graph.replay()
        default.manual_seed(seed), other.manual_seed(10 + seed)
        assert all(map(torch.equal, found, gradients(eager)))
        assert all(map(torch.equal, model.buffers(), eager.buffers()))


def a_capture_freezes_scalars_and_addresses(machine):
    x, factor, pinned = torch.ones(2, device="cuda"), torch.tensor(2.0), torch.zeros(2).pin_memory()
    memory = x.data
    with captured() as graph:
        y = x * factor + pinned.to("cuda", non_blocking=True)
    assert y.isnan().all()
    x.data = torch.zeros_like(x)
    memory.fill_(3), factor.fill_(100), pinned.fill_(1)
    graph.replay()
    assert y.tolist() == [7, 7]
    del memory
    with pytest.raises(RuntimeError, match="has been freed"):
        graph.replay()


def a_capture_refuses_the_host(machine):
    x = torch.ones(2, device="cuda")
    for act in (x.tolist, x.nonzero, torch.cuda.synchronize, lambda: x.copy_(torch.ones(2), non_blocking=True)):
        with pytest.raises(RuntimeError, match="previous error during capture") as raised, captured():
            x.add_(1), act()
        assert "not permitted when stream is capturing" in str(raised.value.__context__)
    assert x.tolist() == [1, 1]


@pytest.mark.parametrize(
    "check", [a_replay_equals_an_eager_pass, a_capture_freezes_scalars_and_addresses, a_capture_refuses_the_host]
)
def test_graphs(machines, check):
    machines.run(check, ["cuda"])
