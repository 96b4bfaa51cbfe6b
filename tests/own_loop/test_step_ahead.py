"""`step_ahead` in a user's loop follows its formula, with the script's optimizer, rates, clipping and loss scale."""

import copy
import itertools
import warnings

import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, sgd, stored, vector, wrapped
from torch import nn
from torch.nn.utils import clip_grad_norm_

from distsgd.core.elastic import timing
from distsgd.own_loop.ahead import provisional

STEPS = 9
LONGEST = 0.3


class Counting(torch.optim.Optimizer):
    """It keeps a counter in its group and one in its state, and a statistic of all parameters in a list."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.05, "count": 0})
        self.squares = [torch.ones((), dtype=torch.float64)]

    @torch.no_grad()
    def step(self, closure=None):
        [group] = self.param_groups
        group["count"] += 1
        used = [each for each in group["params"] if each.grad is not None]
        self.state["k"] = self.state.get("k", 0) + 1
        self.squares[0] += sum(each.grad.square().sum() for each in used)
        for each in used:
            each -= group["lr"] * each.grad * ((group["count"] + self.state["k"]) / self.squares[0]).sqrt()


def two_groups(model):
    first, *others = model.parameters()
    return torch.optim.AdamW([{"params": [first], "lr": 0.002}, {"params": others}], 0.01, weight_decay=0.1)


OPTIMIZERS = {"sgd": sgd, "two groups": two_groups, "counting": lambda model: Counting(model.parameters())}


def with_spare():
    model = network().double()
    model.spare = nn.Parameter(torch.ones(3, dtype=torch.float64))
    return model


def backward(model, step, rank):
    x = torch.randn(8, 6, dtype=torch.float64, generator=torch.Generator().manual_seed(100 * step + rank))
    (model(x) - x[:, :1].sin()).square().mean().backward()


def schedule(optimizer, step):
    for group in optimizer.param_groups:
        group["lr"] *= 0.9
        group.update({"betas": (0.9 - step / 50, 0.99)} if "betas" in group else {})


def by_formula(make, absent=()):
    """Return the true weights. The pairs of a step and a rank that are `absent` have no gradient."""

    def step_of(model, optimizer, gradients):
        for parameter, *parts in zip(model.parameters(), *gradients, strict=True):
            parameter.grad = None if parts[0] is None else sum(parts) / len(parts)
        clip_grad_norm_(model.parameters(), LONGEST)
        optimizer.step()
        optimizer.zero_grad()

    true = with_spare()
    optimizer = make(true)
    ahead = [copy.deepcopy(true) for _ in range(dist.get_world_size())]
    for step in range(STEPS):
        gradients = {}
        for rank, model in enumerate(ahead):
            backward(model, step, rank)
            own = [each.grad for each in model.parameters()]
            ahead[rank], twin = copy.deepcopy((true, optimizer))
            vars(twin).update({"squares": copy.deepcopy(optimizer.squares)} if isinstance(twin, Counting) else {})
            if (step, rank) not in absent:
                gradients[rank] = own
                step_of(ahead[rank], twin, [own])
        if gradients:
            step_of(true, optimizer, gradients.values())
        schedule(optimizer, step)
    return vector(true)


def train(model, optimizer, steps, absent=()):
    for step in steps:
        if (step, dist.get_rank()) in absent:
            optimizer.skip()
        else:
            backward(model, step, dist.get_rank())
            for longest in (2 * LONGEST, LONGEST, torch.inf)[: 2 + step % 2]:
                clip_grad_norm_(model.parameters(), longest)
            optimizer.step()
        optimizer.zero_grad()
        schedule(optimizer, step)


@on_ranks(2)
def test_it_follows_its_formula():
    before = provisional.LEAST_PIECE
    provisional.LEAST_PIECE = 10
    for name, absent in itertools.product(OPTIMIZERS, ([], [(2, 0), (5, 0), (5, 1)])):
        model, optimizer = wrapped("step_ahead", with_spare(), OPTIMIZERS[name], compression="none")
        train(model, optimizer, range(STEPS), absent)
        optimizer.finish()
        assert (vector(model) - by_formula(OPTIMIZERS[name], absent)).abs().max() < 1e-12, (name, absent)
    provisional.LEAST_PIECE = before


@pytest.mark.slow
@on_ranks(3)
def test_all_workers_see_the_same_bits_and_8_bits_come_close_to_the_formula():
    for bits in (2, 3, 4, 8):
        model, optimizer = wrapped("step_ahead", with_spare(), compression={"name": "rotated", "bits": bits})
        train(model, optimizer, range(STEPS))
        assert not torch.equal(*of_all(vector(model))[:2])
        with optimizer.averaged():
            seen = of_all(vector(model))
        optimizer.finish()
        assert all(torch.equal(each, vector(model)) for each in seen)
        assert torch.equal(model.spare, with_spare().spare)
    assert (vector(model) - by_formula(sgd)).abs().max() < 1e-3


@pytest.mark.slow
@on_ranks(2)
def test_a_resumed_training_has_the_same_bits():
    for compression in ("none", "rotated"):
        first = wrapped("step_ahead", with_spare(), two_groups, compression=compression)
        train(*first, range(4))
        states = stored([each.state_dict() for each in first[::-1]])
        second = wrapped("step_ahead", with_spare(), two_groups, compression=compression)
        second[0].load_state_dict(states[1])
        second[1].load_state_dict(states[0])
        for model, optimizer in (first, second):
            train(model, optimizer, range(4, STEPS))
            optimizer.finish()
        assert torch.equal(vector(first[0]), vector(second[0])), compression


@pytest.mark.slow
@on_ranks(2)
def test_elastic_workers_that_resume_together_keep_their_error_feedback(tmp_path):
    def unsent(optimizer):
        return optimizer._participant._stepper.worker.error_feedback["gradients"]["unsent"].clone()

    model, optimizer = wrapped("step_ahead", with_spare(), elastic=tmp_path / "first")
    train(model, optimizer, optimizer.steps(4))
    state = stored(optimizer.state_dict())
    before = unsent(optimizer)
    optimizer.finish()
    model, optimizer = wrapped("step_ahead", with_spare(), elastic=tmp_path / "second")
    optimizer.load_state_dict(state)
    for step in optimizer.steps(5):
        assert before.any()
        assert torch.equal(unsent(optimizer), before)
        train(model, optimizer, [step])
    optimizer.finish()
    assert step == 4


@pytest.mark.slow
@on_ranks(2)
def test_a_scheduler_sees_the_first_step():
    model = with_spare()
    inner = sgd(model)
    scheduler = torch.optim.lr_scheduler.StepLR(inner, 1)
    model, optimizer = wrapped("step_ahead", model, lambda _: inner)
    train(model, optimizer, [0])
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        scheduler.step()
    optimizer.finish()
    assert not caught


@pytest.mark.slow
@on_ranks(2)
def test_gathered_bytes_can_be_read_as_any_type(tmp_path):
    model, optimizer = wrapped("step_ahead", with_spare(), elastic=tmp_path)
    worker = optimizer._participant._stepper.worker
    for step in optimizer.steps(1):
        payload = torch.ones(1), torch.tensor([worker.rank + 7]).view(torch.uint8)
        received = worker.wait_for(worker.gather(payload, worker.everyone))
        assert {rank: codes.view(torch.int64).item() for rank, (_, codes) in received.items()} == {0: 7, 1: 8}
        train(model, optimizer, [step])
    optimizer.finish()


@pytest.mark.slow
@on_ranks(2)
def test_each_worker_may_have_its_own_loss_scale_and_overflow():
    model, optimizer = wrapped("step_ahead", with_spare(), compression="none")
    scaler = torch.GradScaler("cpu", init_scale=4.0 ** (1 + dist.get_rank()))
    for step in range(STEPS):
        backward(model, step, dist.get_rank())
        for parameter in model[0].parameters():
            parameter.grad.mul_(torch.inf if (step, dist.get_rank()) == (3, 1) else 1)
        for parameter in model[:].parameters():
            parameter.grad.copy_(scaler.scale(parameter.grad))
        scaler.unscale_(optimizer)
        clip_grad_norm_(model.parameters(), LONGEST)
        scaler.step(optimizer)
        scaler.update()
        optimizer.zero_grad()
        schedule(optimizer, step)
    optimizer.finish()
    assert (vector(model) - by_formula(sgd, [(3, 1)])).abs().max() < 1e-12


@pytest.mark.slow
@on_ranks(2)
def test_another_norm_clips_each_workers_own_gradient_and_says_so():
    model, optimizer = wrapped("step_ahead", compression="none")
    loss_of(model, 0).backward()
    clip_grad_norm_(model.parameters(), 0.01, norm_type=torch.inf)
    with pytest.warns(UserWarning, match="clips by another norm"):
        optimizer.step()
    optimizer.finish()
    assert (vector(model) - vector(network())).abs().max() <= 0.05 * 0.01 * 1.001


@pytest.mark.slow
def test_a_worker_whose_peers_are_absent_trains_exactly_as_the_script(tmp_path, monkeypatch):
    monkeypatch.setattr(timing, "START_S", 0.1)
    plain = with_spare()
    model, optimizer = wrapped("step_ahead", with_spare(), two_groups, elastic=tmp_path, rank=0, workers=3)
    for own, inner, steps in ((plain, two_groups(plain), range(STEPS)), (model, optimizer, optimizer.steps(STEPS))):
        for step in steps:
            backward(own, step, 0)
            clip_grad_norm_(own.parameters(), LONGEST)
            inner.step()
            inner.zero_grad()
    optimizer.finish()
    assert torch.equal(vector(model), vector(plain))
