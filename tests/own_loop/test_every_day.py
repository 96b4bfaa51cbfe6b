"""Running without torchrun, dropping a batch, NaN, and saving in the loop."""

import math
import warnings
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import average_by_hand, loss_of, network, on_ranks, sgd, stored, train, vector, wrapped
from torch import nn
from torch.nn.parallel import DistributedDataParallel

from distsgd.errors import LoopError
from distsgd.own_loop.diagnosis import nans
from distsgd.own_loop.ranks import watch


def whole_script(method):
    model, optimizer = wrapped(method, network(nn.BatchNorm1d(9)))
    optimizer.load_state_dict(stored(optimizer.state_dict(all_ranks=True)))
    for step in optimizer.steps(13):
        (loss := loss_of(model, step, [0])).backward()
        optimizer.step(loss=loss)
        optimizer.zero_grad()
        with optimizer.averaged():
            loss_of(model, step, [0])
    optimizer.finish()
    assert optimizer.stats()["bytes_sent"] == 0
    return vector(model)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["allreduce", "diloco", "streaming_diloco", "sgp", "lsgd", "gossip_pull"])
def test_a_plain_process_trains_like_a_group_of_one(method):
    alone = whole_script(method)
    assert not dist.is_initialized()
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    try:
        assert torch.equal(alone, whole_script(method))
    finally:
        dist.destroy_process_group()


def test_a_process_group_that_comes_too_late():
    model, optimizer = wrapped("diloco")
    two_ranks = mock.patch.multiple(dist, is_initialized=lambda: True, get_world_size=lambda: 2)
    with two_ranks, pytest.raises(LoopError, match="each process would train alone"):
        train(model, optimizer, 1, [0])


@pytest.mark.parametrize("has_backward", [True, False])
@on_ranks(2)
def test_one_worker_skips_a_batch(has_backward):
    (model, optimizer), reference = wrapped("local_sgd", period=2), network()
    plain = sgd(reference)
    for step in range(5):
        if (step, dist.get_rank()) in ((0, 0), (3, 1)):
            if has_backward:
                (math.nan * loss_of(model, step)).backward()
            optimizer.skip()
        else:
            train(model, optimizer, [step]), train(reference, plain, [step])
        if step % 2:
            average_by_hand(reference)
    assert torch.equal(vector(model), vector(reference))
    optimizer.finish()


@on_ranks(2)
def test_skipping_with_allreduce_equals_a_zero_loss_with_ddp():
    (model, optimizer), ddp = wrapped("allreduce"), DistributedDataParallel(network())
    plain = sgd(ddp)
    for step in range(5):
        skips = (step, dist.get_rank()) == (2, 1)
        for forward, each in ((model, optimizer), (ddp, plain)):

            def clip(forward=forward):
                return nn.utils.clip_grad_norm_(forward.parameters(), 0.01)

            if skips and each is optimizer:
                with pytest.raises(LoopError, match="your loop clips"):
                    optimizer.skip()
                optimizer.skip(clip)
                continue
            ((0 if skips else math.nan if (step, dist.get_rank()) == (3, 0) else 1) * loss_of(forward, step)).backward()
            if clip().isfinite():
                each.step()
            elif each is optimizer:
                optimizer.skip()
            each.zero_grad()
    assert torch.equal(vector(model), vector(ddp))


@on_ranks(2)
def test_one_rank_cannot_take_its_gradient_out_of_a_mean():
    model, optimizer = wrapped("allreduce")
    loss_of(model, 0).backward()
    if dist.get_rank() == 0:
        impatient = mock.patch.object(optimizer._participant._stepper.watch, "timeout_s", 0.2)
        with impatient, pytest.raises(LoopError, match=r"skip\(\) after step 0, .* instead of backward\(\)"):
            optimizer.skip()
    optimizer.step()


@on_ranks(2)
def test_skipping_before_the_backward_pass_is_refused_where_the_others_need_it():
    ddp, optimizer = wrapped("diloco", DistributedDataParallel(network()), worker="node")
    with pytest.raises(LoopError, match="DDP or FSDP2 inside a worker"):
        optimizer.skip()
    loss_of(ddp, 0).backward()
    optimizer.skip()
    assert torch.equal(vector(ddp), vector(network()))

    model, optimizer = wrapped("allreduce")
    loss_of(model, 0).backward()
    train(model, optimizer, 1)
    with pytest.raises(LoopError, match="several passes per step"):
        optimizer.skip()

    model, optimizer = wrapped("allreduce")
    if dist.get_rank() == 0:
        loss_of(model, 0).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1)
    with pytest.raises(LoopError, match="your loop clips"):
        (optimizer.skip if dist.get_rank() else optimizer.step)()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["allreduce", "diloco", "sgp"])
@pytest.mark.parametrize("bad_step", [3, 8])
@pytest.mark.parametrize("large", [nans.LARGE, 0])
@on_ranks(2)
def test_a_nan_is_reported_on_all_ranks_with_its_rank_and_step(method, bad_step, large):
    model, optimizer = wrapped(method)
    train(model, optimizer, bad_step - 1)
    with warnings.catch_warnings(record=True, action="always") as said, mock.patch.object(nans, "LARGE", large):
        (loss_of(model, 0) * (math.nan if dist.get_rank() else 1)).backward()
        optimizer.step()
        optimizer.zero_grad()
        train(model, optimizer, 1)
        assert len(said) == dist.get_rank()
        optimizer.finish()
    assert [str(each.message).split(",")[0] for each in said] == [
        f"rank 1 got NaN or infinity in its gradient in step {bad_step}"
    ]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["sparseloco", "decoupled_momentum"])
@on_ranks(2)
def test_a_nan_does_not_replace_the_last_checkpoint(tmp_path, method):
    model, optimizer = wrapped(method, make=lambda model: torch.optim.SGD(model.parameters(), lr=0.01))
    train(model, optimizer, 2)
    optimizer.save(tmp_path)
    files, expected = {path: path.read_bytes() for path in tmp_path.iterdir()}, train(model, optimizer, 7)
    with warnings.catch_warnings(record=True, action="always") as said, mock.patch.object(watch.log, "warning") as note:
        (loss_of(model, 0) * (math.nan if dist.get_rank() else 1)).backward()
        optimizer.step()
        optimizer.zero_grad()
        optimizer.save(tmp_path)
    assert "Go back to a checkpoint" in str(said[0].message)
    assert "DOES NOT SAVE step 10" in str(note.call_args)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == files
    assert optimizer.load(tmp_path)
    assert torch.equal(train(model, optimizer, 7), expected)


@on_ranks(2)
def test_a_nan_in_one_weight_is_reported_and_an_overflow_of_gradscaler_is_not():
    model, optimizer = wrapped("diloco", period=2)
    scaler = torch.amp.GradScaler("cpu")
    scaler.scale(loss_of(model, 0) * math.inf).backward()
    scaler.step(optimizer)
    optimizer.zero_grad()
    loss_of(model, 1).backward()
    if dist.get_rank() == 0:
        model[4].bias.grad[0] = math.inf
    with warnings.catch_warnings(record=True, action="always") as said:
        optimizer.step()
        optimizer.finish()
    assert [str(each.message).split(",")[0] for each in said] == ["rank 0 got NaN or infinity in its weights in step 2"]


@on_ranks(2)
def test_saving_one_workers_model_gets_one_note():
    model, optimizer = wrapped("diloco", period=2)
    with mock.patch.object(watch.log, "warning") as note:
        train(model, optimizer, 2)
        model.state_dict()  # the workers have just met
        train(model, optimizer, 1)
        with optimizer.averaged():
            model.state_dict()
        assert not note.called
        model.state_dict(), model.state_dict()
    assert ["optimizer.save" in call.args[0] for call in note.call_args_list] == [True] * (dist.get_rank() == 0)
