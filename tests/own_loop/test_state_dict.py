"""The ways in which scripts save and resume. tests/contract/test_own_loop.py resumes every method."""

import contextlib

import pytest
import torch
import torch.distributed as dist
from loops import network, of_all, on_ranks, sgd, stored, train, vector, wrapped
from rank_pool import run_processes
from refusals import refused
from torch import nn


def warns_on_rank_0(text):
    return pytest.warns(UserWarning, match=text) if dist.get_rank() == 0 else contextlib.nullcontext()


@pytest.mark.parametrize("method", ["streaming_diloco", "dpsgd"])
@on_ranks(2)
def test_one_file_saved_inside_averaged_resumes_all_ranks_exactly(method):
    model, optimizer = wrapped(method, network(nn.BatchNorm1d(9)))
    train(model, optimizer, 12)
    model[0].weight.data.mul_(0.5)
    with optimizer.averaged():
        saved = stored({"model": model.state_dict(), "optimizer": optimizer.state_dict(all_ranks=True)}, rank=0)
    other, resumed = wrapped(method, network(nn.BatchNorm1d(9), seed=1))
    other.load_state_dict(saved["model"])
    resumed.load_state_dict(saved["optimizer"])
    assert resumed.stats() == optimizer.stats()
    train(model, optimizer, range(12, 20))
    train(other, resumed, range(12, 20))
    torch.testing.assert_close(other.state_dict(), model.state_dict(), rtol=0, atol=0)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["allreduce", "streaming_diloco", "choco"])
@on_ranks(3)
def test_only_rank_0_saves(method):
    model, optimizer = wrapped(method)
    first = of_all(train(model, optimizer, 12))[0]
    saved = stored(optimizer.state_dict() if dist.get_rank() == 0 else None, rank=0)
    uninterrupted = train(model, optimizer, range(12, 20))
    assert torch.equal(uninterrupted, train(*wrapped(method), 20))
    with contextlib.nullcontext() if method == "allreduce" else warns_on_rank_0("all_ranks=True"):
        optimizer.load_state_dict(saved)
    assert torch.equal(vector(model), first)
    assert torch.equal(train(model, optimizer, range(12, 20)), uninterrupted) == (method == "allreduce")


@on_ranks(2)
def test_going_back_to_step_0_and_swapping_weights_in_and_out_change_nothing():
    (model, optimizer), (other, undisturbed) = wrapped("diloco"), wrapped("diloco")
    saved = stored(optimizer.state_dict())
    train(model, optimizer, 3)
    optimizer.load_state_dict(saved)
    assert torch.equal(train(model, optimizer, 5), train(other, undisturbed, 5))
    model.load_state_dict(network().state_dict())
    model.load_state_dict(other.state_dict())
    optimizer.finish()
    undisturbed.finish()
    assert torch.equal(vector(model), vector(other))


@pytest.mark.parametrize("all_ranks", [True, False])
@on_ranks(2)
def test_asynchronous_workers_resume_after_different_numbers_of_steps(all_ranks):
    model, optimizer = wrapped("adpsgd")
    train(model, optimizer, steps := 2 + dist.get_rank())
    saved = stored(optimizer.state_dict(all_ranks=all_ranks), rank=0)
    optimizer.finish()
    model, optimizer = wrapped("adpsgd")
    with contextlib.nullcontext() if all_ranks else warns_on_rank_0("give each worker its own state"):
        optimizer.load_state_dict(saved)
    train(model, optimizer, 1)
    optimizer.finish()
    assert optimizer.stats()["steps"] == 1 + (steps if all_ranks else 2)


def saved_by_all():
    model, optimizer = wrapped("diloco", compression="top_k")
    train(model, optimizer, 11)
    saved = stored(optimizer.state_dict(all_ranks=True))
    optimizer.finish()
    return saved


def end_of_the_block(saved):
    model, optimizer = wrapped("diloco", compression="top_k")
    with warns_on_rank_0("number of workers"):
        optimizer.load_state_dict(saved)
    x = train(model, optimizer, range(11, 16))
    optimizer.finish()
    return x


@pytest.mark.multiproc
def test_more_workers_continue_a_block():
    first, *others = run_processes(end_of_the_block, 3, run_processes(saved_by_all, 2)[0])
    assert all(torch.equal(first, other) for other in others)


@on_ranks(2)
def test_states_move_between_plain_and_distributed_optimizers():
    model = network()
    train(model, plain := sgd(model), 3, ranks=[0])
    other, optimizer = wrapped("diloco")
    other.load_state_dict(model.state_dict())
    with warns_on_rank_0("plain optimizer"):
        optimizer.load_state_dict(stored(plain.state_dict()))
    assert torch.equal(train(other, optimizer, 2), train(model, plain, 2))
    (plain := sgd(model)).load_state_dict(stored(optimizer.state_dict()))
    assert torch.equal(train(other, optimizer, 2), train(model, plain, 2))


@on_ranks(2)
def test_a_state_that_does_not_fit():
    model, optimizer = wrapped("diloco")
    early = stored(optimizer.state_dict())
    train(model, optimizer, 2)
    saved = stored(optimizer.state_dict())
    with refused("state_dict", mentions="after step 2"):
        optimizer.load_state_dict(saved if dist.get_rank() else early)
    with refused("state_dict", mentions="SGP"):
        wrapped("sgp")[1].load_state_dict(saved)
    with refused("state_dict", mentions="trained parameters"):
        wrapped("diloco", nn.Linear(2, 2))[1].load_state_dict(saved)
    with warns_on_rank_0("saved with period=8, and training continues with period=3$"):
        wrapped("diloco", period=3)[1].load_state_dict(saved)
