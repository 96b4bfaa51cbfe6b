"""What DDP did or respected stays true after it is switched off. `test_differential.py` has more."""

import copy
import gc
import io

import pytest
import torch
import torch.distributed as dist
from loops import average_by_hand, loss_of, network, of_all, on_ranks, sgd, stored, train, vector, wrapped
from refusals import refused
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
from torch.nn.parallel import DistributedDataParallel

from distsgd import DistributedOptimizer
from distsgd.errors import LoopError


class Codebook(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("codes", torch.zeros(9))
        self.register_buffer("count", torch.zeros((), dtype=torch.int64))

    def forward(self, x):
        self.codes.lerp_(x.detach()[0], 0.5)
        self.count += 1 + dist.get_rank()
        return x + self.codes


@on_ranks(2)
def test_buffers_are_broadcast_and_end_as_the_first_ranks():
    ddp, reference = (DistributedDataParallel(network(Codebook())) for _ in range(2))
    _, optimizer = wrapped("allreduce", ddp)
    assert torch.equal(train(ddp, optimizer, 11), train(reference, sgd(reference), 11))
    with optimizer.averaged():
        if dist.get_rank() == 0:  # must not wait for the other rank
            loss_of(ddp, 0)
    optimizer.finish()
    assert torch.equal(ddp.module[1].codes, of_all(reference.module[1].codes)[0])
    assert ddp.module[1].count == 11
    assert optimizer.stats()["bytes_sent"] > optimizer.stats()["allreduce_bytes"]


@pytest.mark.parametrize("loop", ["teacher", "twice", "eval"])
@on_ranks(2)
def test_buffers_are_broadcast_in_the_same_forward_passes_as_by_ddp(loop):
    ddp, reference = (DistributedDataParallel(network(Codebook())).train(loop != "eval") for _ in range(2))
    for model, optimizer in (wrapped("allreduce", ddp), (reference, sgd(reference))):
        for step in range(4):
            with torch.set_grad_enabled(loop == "twice"):
                other = 0 if loop == "eval" else loss_of(model, 9 + step)
            (loss_of(model, step) + other).backward()
            optimizer.step(), optimizer.zero_grad()
    assert torch.equal(vector(ddp), vector(reference))


@on_ranks(2)
def test_constant_buffers_let_one_rank_evaluate_and_caches_may_differ():
    model = network()
    model.register_buffer("mask", torch.ones(3))
    model.register_buffer("cache", torch.ones(1), persistent=False)
    ddp, optimizer = wrapped("allreduce", DistributedDataParallel(model), timeout_s=10)
    model.cache = torch.ones(1 + dist.get_rank())
    for step in range(3):
        train(ddp, optimizer, [step])
        if dist.get_rank() == 0:
            with torch.no_grad():
                loss_of(ddp, 0)
    assert torch.equal(vector(model), train(*wrapped("allreduce"), 3))


@on_ranks(2)
def test_the_wrappers_other_parameters_are_still_averaged_or_named():
    def script(method):
        ddp = DistributedDataParallel(network())
        body, head = sgd(ddp.module[0]), sgd(ddp.module[1:])
        body = body if method == "DDP" else DistributedOptimizer(body, ddp.module[0], method)
        for step in range(4):
            loss_of(ddp, step).backward()
            body.step(), head.step()
            ddp.zero_grad()
        return vector(ddp)

    assert torch.equal(script("allreduce"), script("DDP"))
    with pytest.warns(UserWarning, match=r"2\.weight, 2\.bias, 4\.weight and 1 more will not be averaged"):
        script("diloco")


@on_ranks(2)
def test_two_optimizers_share_a_wrapper_and_give_it_back():
    ddp, reference = DistributedDataParallel(network()), DistributedDataParallel(network())
    parts = [wrapped("allreduce", part)[1] for part in (ddp.module[0], ddp.module[1:])]
    for step in range(3):
        loss_of(ddp, step).backward()
        for each in parts:
            each.step(), each.zero_grad()
    assert torch.equal(vector(ddp), train(reference, sgd(reference), 3))
    assert [each.stats()["bytes_sent"] for each in parts] == [each.stats()["allreduce_bytes"] for each in parts]
    for each in parts:
        each.finish()
    assert torch.equal(train(ddp, sgd(ddp), 2), train(reference, sgd(reference), 2))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("before", ["nothing", "gradients", "forward", "compiled forward"])
@on_ranks(2)
def test_a_wrapper_gets_its_buckets_back_when_it_trains_again(before):
    for options in ({}, {"gradient_as_bucket_view": True}):
        model = network()
        if before == "gradients":
            loss_of(model, 0).backward()
        ddp = DistributedDataParallel(model, **options)
        if "forward" in before:  # it now expects a backward pass
            loss_of(torch.compile(ddp, backend="eager") if "compiled" in before else ddp, 0)
        for method in ("local_sgd", "diloco"):
            _, optimizer = wrapped(method, ddp)
            assert "forward" not in before or not ddp.reducer.buckets._sizes
            if "forward" not in before:
                train(ddp, optimizer, 3)
                optimizer.finish()
        optimizer._participant._stepper.close()
        twin, reference = copy.deepcopy(ddp), DistributedDataParallel(copy.deepcopy(model))
        ddp.register_comm_hook(None, allreduce_hook)
        expected = train(reference, sgd(reference), 3)
        assert all(torch.equal(train(each, sgd(each), 3), expected) for each in (ddp, twin))
        assert type(ddp.reducer) is dist.Reducer


@on_ranks(2)
def test_a_static_graph_that_was_switched_off_does_not_average_again():
    ddp, optimizer = wrapped("diloco", DistributedDataParallel(network(), static_graph=True))
    train(ddp, optimizer, 3)
    optimizer.finish()
    reference = DistributedDataParallel(copy.deepcopy(ddp.module))
    _, optimizer = wrapped("local_sgd", ddp, worker=dist.group.WORLD)  # this would switch the wrapper on
    assert torch.equal(train(ddp, optimizer, 3), train(reference, sgd(reference), 3))
    optimizer.finish()
    with pytest.raises(LoopError, match="static_graph"):
        loss_of(ddp, 0)


@pytest.mark.parametrize(("method", "is_one_worker"), [("allreduce", False), ("diloco", False), ("diloco", True)])
@on_ranks(2)
def test_a_framework_may_prepare_the_reducer_by_itself(method, is_one_worker):
    """Lightning's manual optimization and Accelerate's `trigger_sync_in_backward` call DDP's reducer directly."""
    worker = dist.group.WORLD if is_one_worker else None
    ddp, optimizer = wrapped(method, DistributedDataParallel(network()), worker=worker)
    for step in range(3):
        with ddp.no_sync():
            loss = loss_of(ddp, step)
        ddp.reducer.prepare_for_backward([])
        loss.backward()
        assert torch.equal(*of_all(ddp.module[0].weight.grad)) == (is_one_worker or method == "allreduce")
        optimizer.step(), optimizer.zero_grad()
    assert torch.equal(vector(ddp), train(*wrapped(method, worker=worker), 3))


@on_ranks(2)
def test_a_wrapper_can_be_copied_saved_and_compiled():
    ddp, optimizer = wrapped("diloco", DistributedDataParallel(network()))
    torch.save(ddp, io.BytesIO())
    twin = copy.deepcopy(ddp)
    if dist.get_rank() == 0:
        assert torch.equal(loss_of(twin, 0), loss_of(ddp.module, 0))
    torch.compiler.reset()
    assert torch.equal(train(torch.compile(ddp, backend="eager"), optimizer, 3), train(*wrapped("diloco"), 3))


@on_ranks(2)
def test_gradients_that_something_else_averages_give_a_warning():
    ddp = DistributedDataParallel(network())
    gc.freeze()
    try:
        _, optimizer = wrapped("diloco", ddp.module)
    finally:
        gc.unfreeze()
    with pytest.warns(UserWarning, match="averaged the gradients of step 1 "):
        train(ddp, optimizer, 1)

    model, optimizer = wrapped("diloco")
    for step in range(9):  # the same data, and a script that communicates for other reasons
        train(model, optimizer, [step], ranks=[0])
        dist.barrier()
    loss_of(model, 9).backward()
    for each in model.parameters():
        dist.all_reduce(each.grad)
    with pytest.warns(UserWarning, match="averaged the gradients of step 10 "):
        optimizer.step()


@on_ranks(2)
def test_a_wrapper_that_is_made_after_resuming_leaves_each_worker_its_weights():
    (model, optimizer), (resumed, other) = (wrapped("diloco", network(nn.BatchNorm1d(9))) for _ in range(2))
    train(model, optimizer, 5)
    other.load_state_dict(stored(optimizer.state_dict()))
    ddp = DistributedDataParallel(resumed)
    assert torch.equal(train(ddp, other, range(5, 9)), train(model, optimizer, range(5, 9)))
    assert torch.equal(resumed[1].running_mean, model[1].running_mean)


def ignoring(*names):
    model = network(Codebook(), seed=dist.get_rank())
    model._ddp_params_and_buffers_to_ignore = ["1.codes", "1.count", *names]
    return model


@on_ranks(2)
def test_ignored_parameters_stay_each_ranks_own_and_are_saved():
    model, optimizer = wrapped("diloco", ignoring("0.weight"))
    assert torch.equal(model[0].weight, network(seed=dist.get_rank())[0].weight)
    train(model, optimizer, 5)
    resumed, other = wrapped("diloco", ignoring("0.weight"))
    other.load_state_dict(stored(optimizer.state_dict()))
    assert torch.equal(train(model, optimizer, range(5, 11)), train(resumed, other, range(5, 11)))
    own = model[0].weight.clone()
    optimizer.finish()
    assert torch.equal(model[0].weight, own)
    assert not torch.equal(*of_all(model[1].codes))

    model, optimizer = wrapped("diloco", ignoring())
    model._ddp_params_and_buffers_to_ignore.append("0.bias")
    with refused("model", mentions="DDP leaves 0.bias out"):
        DistributedDataParallel(model)


@on_ranks(2)
def test_a_state_whose_vector_holds_ignored_parameters_opens():
    model, optimizer = wrapped("diloco", ignoring(), period=2)  # as commit e11851f4 saw every model
    train(model, optimizer, 3)
    resumed, other = wrapped("diloco", ignoring("0.weight"), period=2)
    other.load_state_dict(stored(optimizer.state_dict()))
    assert torch.equal(vector(resumed), vector(model))
    skipped = model[0].weight.numel()
    assert torch.equal(train(resumed, other, [3])[skipped:], train(model, optimizer, [3])[skipped:])


def uneven(ddp, optimizer, batches):
    with ddp.join():
        train(ddp, optimizer, batches[dist.get_rank()])
    return vector(ddp)


@pytest.mark.parametrize("batches", [(3, 11), (5, 0), (4, 4)])
@on_ranks(2)
def test_join(batches):
    ddp, reference = (DistributedDataParallel(network(Codebook())) for _ in range(2))
    _, optimizer = wrapped("allreduce", ddp)
    assert torch.equal(uneven(ddp, optimizer, batches), uneven(reference, sgd(reference), batches))
    optimizer.finish()

    (ddp, optimizer), model = wrapped("local_sgd", DistributedDataParallel(network()), period=2), network()
    plain = sgd(model)
    for step in range(max(batches)):
        train(model, plain, [step] * (step < batches[dist.get_rank()]))
        if step % 2:
            average_by_hand(model)
    assert torch.equal(uneven(ddp, optimizer, batches), vector(model))
    optimizer.finish()
    ddp, optimizer = wrapped("diloco", ddp)
    with refused("divide_by_initial_world_size"):
        ddp.join(divide_by_initial_world_size=False)
