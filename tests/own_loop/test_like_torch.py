"""The rest of a script stays as it is: AllReduce equals DDP, and local SGD equals averaging by hand."""

import contextlib
import copy
from dataclasses import dataclass
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import average_by_hand, loss_of, network, of_all, on_ranks, sgd, train, vector, wrapped
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.testing import assert_close
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.checkpoint import checkpoint

from distsgd import DistributedOptimizer
from distsgd.algorithms.local_sgd import LocalSGD
from distsgd.algorithms.stepwise import Stepwise
from distsgd.own_loop.mean_model.averaging import own_weights


class Awkward(nn.Module):
    """Has tied, frozen, channels-last and scalar weights."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.convolution = nn.Conv2d(2, 6, (3, 1)).to(memory_format=torch.channels_last)
        self.first, self.tied, self.frozen = nn.Linear(6, 6), nn.Linear(6, 6), nn.Linear(6, 1).requires_grad_(False)
        self.tied.weight = self.first.weight
        self.gain = nn.Parameter(torch.ones(()))

    def forward(self, x):
        x = self.convolution(x.view(-1, 2, 3, 1)).flatten(1)
        return self.gain * self.frozen(checkpoint(self.tied, self.first(x).tanh(), use_reentrant=False))


class CopyingLocalSGD(LocalSGD):
    """A user's subclass, which does not inherit `steps_in_place`."""


def busy_script(method, kind):
    """Train with groups, a scheduler, autocast, GradScaler, accumulation, clipping and clamped weights."""
    forward = model = Awkward()
    matrices, rest = ([each for each in model.parameters() if (each.dim() > 1) == wanted] for wanted in (True, False))
    optimizer = torch.optim.AdamW([{"params": matrices}, {"params": rest, "weight_decay": 0}], **{kind: True})
    no_sync = contextlib.nullcontext
    if method == "DDP":
        forward = DistributedDataParallel(model)
        no_sync = forward.no_sync
    elif method != "by hand":
        optimizer = DistributedOptimizer(optimizer, model, method)
        no_sync = optimizer.no_sync
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, [0.05, 0.01], total_steps=8)
    scaler = torch.amp.GradScaler("cpu")
    for step in range(7):
        for part in range(2):
            with no_sync() if part == 0 else contextlib.nullcontext():
                with torch.autocast("cpu", torch.bfloat16):
                    loss = loss_of(forward, 2 * step + part)
                overflows = (step, dist.get_rank()) == (2, 1)
                scaler.scale(loss * (torch.inf if overflows else 1)).backward()
        if step % 2:
            scaler.unscale_(optimizer)
            nn.utils.clip_grad_norm_(model.parameters(), 0.1)
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
        optimizer.zero_grad(set_to_none=step < 4)
        if method == "by hand" and step % 3 == 2:
            average_by_hand(model)
        model.first.weight.data.clamp_(-0.3, 0.3)
        model.gain.data = model.gain.data.clamp(max=0.9)
    assert model.tied.weight is model.first.weight
    assert model.convolution.weight.is_contiguous(memory_format=torch.channels_last)
    return vector(model)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("kind", ["fused", "foreach"])
@pytest.mark.parametrize(
    ("method", "peer"), [("allreduce", "DDP"), (LocalSGD(3), "by hand"), (CopyingLocalSGD(3), "by hand")]
)
@on_ranks(2)
def test_a_script_with_everything(method, peer, kind):
    assert torch.equal(busy_script(method, kind), busy_script(peer, kind))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["allreduce", "diloco", "dpsgd"])
@on_ranks(2)
def test_a_model_is_compiled_once_and_as_one_graph(method):
    graphs = []
    torch.compiler.reset()
    model = torch.compile(network(), fullgraph=True, backend=lambda graph, _: graphs.append(graph) or graph)
    assert torch.equal(train(*wrapped(method, model), 10), train(*wrapped(method), 10))
    assert len(graphs) == 1


@pytest.mark.slow
@on_ranks(2)
def test_a_compiled_step_and_hooks_on_both_optimizers():
    (model, optimizer), calls = wrapped("sgp"), []
    optimizer.register_step_pre_hook(lambda *_: calls.append("outer"))
    optimizer.optimizers[0].register_step_post_hook(lambda *_: calls.append("inner"))
    optimizer.step = torch.compile(optimizer.step, backend="eager")
    assert torch.equal(train(model, optimizer, 3), train(*wrapped("sgp"), 3))
    assert calls == ["outer", "inner"] * 3


@pytest.mark.slow_after_first
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("method", ["allreduce", "diloco"])
@on_ranks(2)
def test_a_ddp_wrapper_changes_nothing(method, when):
    model = network(nn.BatchNorm1d(9))
    ddp = DistributedDataParallel(model) if when == "before" else None
    _, optimizer = wrapped(method, model)
    ddp = ddp or DistributedDataParallel(model)
    bare, other = wrapped(method, network(nn.BatchNorm1d(9)))
    for forward, each, no_sync in ((ddp, optimizer, ddp.no_sync), (bare, other, other.no_sync)):
        with no_sync():
            loss_of(forward, 99).backward()
        assert each.stats()["bytes_sent"] == 0
        train(forward, each, 10)
    assert_close(model.state_dict(), bare.state_dict(), rtol=0, atol=0)


@on_ranks(2)
def test_allreduce_handles_unused_parameters_and_gradients_that_are_set_by_hand():
    model, optimizer = wrapped("allreduce", nn.ParameterList([torch.zeros(1), torch.zeros(1)]))
    for _ in range(2):
        model[dist.get_rank()].sum().backward()
    assert [each.grad.item() for each in model] == [1, 1]
    optimizer.step()
    optimizer.zero_grad()
    model[0].grad = torch.full([1], 4.0 * dist.get_rank())
    optimizer.step()
    assert_close(vector(model), -0.05 * torch.tensor([1 + 0.9 + 2, 1 + 0.9]))


@on_ranks(2)
def test_allreduce_sends_before_the_backward_pass_ends():
    model, optimizer = wrapped("allreduce", network(nn.Linear(9, 40_000), nn.Linear(40_000, 9)))
    train(model, optimizer, 2)  # the second backward pass rearranges the buckets
    group, started = optimizer._participant._stepper.worker.mesh.neighbours, []
    before = group._get_sequence_number_for_group()
    model[0].weight.register_hook(lambda _: started.append(group._get_sequence_number_for_group() - before))
    train(model, optimizer, 1)
    assert started == [1]


class Operations(TorchDispatchMode):
    def __init__(self):
        super().__init__()
        self.names = []

    def __torch_dispatch__(self, function, types, arguments=(), options=None):
        self.names += [str(function)] * (function.namespace == "aten")
        return function(*arguments, **options or {})


@pytest.mark.parametrize("method", ["allreduce", "diloco", "streaming_diloco"])
@on_ranks(2)
def test_a_local_step_runs_only_the_inner_optimizers_operations(method):
    seen, plain = [], network()
    for model, optimizer in (wrapped(method), (plain, sgd(plain))):
        train(model, optimizer, 2)
        loss_of(model, 2).backward()
        with Operations() as operations:
            optimizer.step()
        seen.append(operations.names)
    assert seen[0] == seen[1] != []


@pytest.mark.parametrize("method", ["diloco", "sgp", "choco"])
@on_ranks(2)
def test_parameters_keep_their_addresses_and_share_no_storage(method):
    model, optimizer = wrapped(method)
    addresses = [each.data_ptr() for each in model.parameters()]
    train(model, optimizer, 10)
    with optimizer.averaged():
        assert torch.equal(vector(copy.deepcopy(model)), vector(model))
    assert [each.untyped_storage().data_ptr() for each in model.parameters()] == addresses


@dataclass
class KeepsASlice(Stepwise):
    """Undoes every change to the first three numbers."""

    async def step(self, worker, s):
        first = s.x[:3]
        s.x = worker.descend(s.x, await worker.gradient(s.x))
        s.x[:3] = first


@on_ranks(2)
def test_a_slice_of_an_old_iterate_stays_valid():
    changed = train(*wrapped(KeepsASlice()), 4) != vector(network())
    assert not changed[:3].any()
    assert changed[3:].all()


@on_ranks(2)
def test_parameters_keep_different_dtypes():
    model = nn.ParameterList([torch.zeros(2, dtype=torch.bfloat16), torch.zeros(2)])
    _, optimizer = wrapped("local_sgd", model, lambda model: torch.optim.SGD(model.parameters(), lr=1), period=2)
    for _ in range(2):
        (sum(each.sum() for each in model) * dist.get_rank()).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert [(each.dtype, each.tolist()) for each in model] == [(torch.bfloat16, [-1, -1]), (torch.float32, [-1, -1])]


@on_ranks(2)
def test_sasgd_respects_each_groups_rate_and_decay():
    def make(model):
        groups = [
            {"params": model[0].parameters(), "lr": 0.01, "weight_decay": 0.5},
            {"params": model[1:].parameters()},
        ]
        return torch.optim.SGD(groups, lr=0.1)

    assert_close(train(*wrapped("sasgd", make=make), 16), train(*wrapped("local_sgd", make=make), 16))


@on_ranks(2)
def test_resetting_adagrad_equals_a_new_one():
    def make(model):
        return torch.optim.Adagrad(model.parameters())

    model = network()
    for block in (range(2), range(2, 4)):
        train(model, make(model), block)
        average_by_hand(model)
    assert torch.equal(train(*wrapped("local_sgd", make=make, period=2, momentum="reset"), 4), vector(model))


@on_ranks(2)
def test_a_closure_gives_the_gradient_and_the_loss():
    (model, optimizer), (other, by_keyword) = wrapped("lsgd"), wrapped("lsgd")
    for step in range(5):
        (loss := loss_of(other, step)).backward()
        by_keyword.step(loss=loss)
        own = loss_of(model, step)
        assert optimizer.step(lambda own=own: own.backward() or own) is own
    assert torch.equal(vector(model), vector(other))


@on_ranks(3)
def test_all_workers_start_from_the_first_model_or_from_weights_loaded_later():
    model, optimizer = wrapped("diloco", network(seed=dist.get_rank()))
    assert torch.equal(vector(model), vector(network()))
    model.load_state_dict(network(seed=7).state_dict())
    assert torch.equal(train(model, optimizer, 9), train(*wrapped("diloco", network(seed=7)), 9))


@on_ranks(2)
def test_averaged_shows_the_mean_and_restores_the_model_even_after_an_error():
    model, optimizer = wrapped("diloco", network(nn.BatchNorm1d(9)))
    x = train(model, optimizer, 3)
    own = copy.deepcopy(model.state_dict())
    with contextlib.suppress(KeyError), torch.inference_mode(), optimizer.averaged():
        assert torch.equal(vector(model), of_all(x).mean(0))
        assert torch.equal(model[1].running_var, of_all(own["1.running_var"]).mean(0))
        raise KeyError
    assert_close(model.state_dict(), own, rtol=0, atol=0)
    assert torch.equal(train(model, optimizer, range(3, 9)), train(*wrapped("diloco", network(nn.BatchNorm1d(9))), 9))


@pytest.mark.slow
@on_ranks(3)
def test_models_that_are_equal_are_not_sent_to_average_them():
    for method, settings in (("diloco", {}), ("sparseloco", {}), ("allreduce", {"compression": "int8"})):
        model, optimizer = wrapped(method, **settings)
        train(model, optimizer, 16)
        x = own_weights(optimizer._participant._stepper).x.clone()  # after a round, sparseloco's model looks ahead
        with mock.patch("distsgd.own_loop.ranks.peers.AllPeers.mean", side_effect=AssertionError):
            with optimizer.averaged():
                assert torch.equal(vector(model), (x + x + x) / 3)
            train(model, optimizer, range(16, 19))
            optimizer.finish()
        assert len(of_all(vector(model)).unique(dim=0)) == 1


@on_ranks(2)
def test_stats_show_the_saving():
    model, optimizer = wrapped("diloco", H=5)
    size = train(model, optimizer, 10).nbytes
    stats = optimizer.stats()
    assert stats.pop("wait_s") > 0
    assert stats == {"steps": 10, "bytes_sent": 2 * size, "allreduce_bytes": 10 * size}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["adpsgd", "gossip_pull", "gossip_push", "async_lsgd"])
@on_ranks(2)
def test_asynchronous_workers_take_different_numbers_of_steps(method):
    model, optimizer = wrapped(method)
    optimizer.load_state_dict(optimizer.state_dict())
    steps = 60 + 9 * dist.get_rank()
    for step in range(steps):
        (loss := loss_of(model, step)).backward()
        optimizer.step(loss=loss)
        optimizer.zero_grad()
        if step == steps // 2:
            with optimizer.averaged():
                assert torch.equal(*of_all(vector(model)))
    optimizer.finish()
    assert torch.equal(*of_all(vector(model)))
    assert loss_of(model, 999, range(20)) < loss_of(network(), 999, range(20)) / 2
    assert optimizer.stats()["steps"] == steps
    assert optimizer.stats()["bytes_sent"] > 0
