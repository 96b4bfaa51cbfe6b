"""Random scripts give exactly the result of DDP or of a hand-written loop, or are refused.

SCRIPTS=1000 tries more of them.
"""

import os
import random
import warnings
from collections import Counter
from dataclasses import dataclass

import odd_optimizers
import pytest
import torch
import torch.distributed as dist
from loops import of_all, on_ranks
from torch import nn
from torch.distributed._composable import replicate
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel

from distsgd import DistributedOptimizer
from distsgd.core.real.worker import OWN_BUFFERS
from distsgd.errors import DistsgdError

SCRIPTS = int(os.environ.get("SCRIPTS", 25))  # for each method
PERIOD, STEPS = 3, 11
FEATURES = ("tied", "one memory", "frozen", "norm", "codebook", "private", "unused", "empty", "converted", "moves")
WRAPPERS = ("none", "ddp", "forward", "static", "later", "replicate")
OPTIMIZERS = {
    "sgd": lambda each: [torch.optim.SGD(each, lr=0.05, momentum=0.9, weight_decay=0.01)],
    "maximize": lambda each: [torch.optim.SGD(each, lr=0.01, maximize=True)],
    "adamw": lambda each: [torch.optim.AdamW(each, lr=0.01)],
    "two": lambda each: [torch.optim.AdamW(each[:3], lr=0.01), torch.optim.SGD(each[3:], lr=0.05)],
    "no lr": lambda each: [odd_optimizers.Plain(each, lr=None)],
    "masters": lambda each: [odd_optimizers.Masters(each)],
    "start": lambda each: [odd_optimizers.RemembersItsStart(each)],
    "sam": lambda each: [odd_optimizers.Sharpness(each)],
    "schedule-free": lambda each: [odd_optimizers.ScheduleFree(each)],
    "zero": lambda each: [ZeroRedundancyOptimizer(each, torch.optim.AdamW, lr=0.01)],
}
NEED_ONE_GRADIENT = {"schedule-free", "zero"}


@dataclass
class Script:
    features: set[str]
    optimizer: str
    wrapper: str
    dtype: torch.dtype
    has_wide_scalar: bool

    @classmethod
    def draw(cls, stream):
        features = {each for each in FEATURES if stream.random() < 0.3}
        optimizer, wrapper = stream.choice([*OPTIMIZERS]), stream.choice(WRAPPERS)
        dtype = stream.choice([torch.float32, torch.float32, torch.float64, torch.bfloat16, torch.float16])
        if wrapper in ("none", "replicate"):  # then nothing broadcasts buffers
            features.discard("codebook")
        if wrapper == "none":  # then an unused parameter gets a zero gradient, as the manual says
            features.discard("unused")
        if optimizer == "zero":  # it would give all ranks one rank's
            features.discard("private")
        if optimizer not in ("sgd", "maximize", "no lr"):  # their state would count each step on the memory twice
            features.discard("one memory")
        if "one memory" in features:  # a conversion would part the two
            features.discard("converted")
        is_adam = optimizer in ("adamw", "two", "zero")  # its epsilon is 0 in float16
        dtype = torch.bfloat16 if is_adam and dtype == torch.float16 else dtype
        return cls(features, optimizer, wrapper, dtype, optimizer != "zero" and stream.random() < 0.25)


class Model(nn.Module):
    def __init__(self, script):
        super().__init__()
        torch.manual_seed(0)
        self.has = has = script.features
        self.first, self.second, self.third, self.own = (nn.Linear(5, 5) for _ in range(4))
        self.norm = nn.BatchNorm1d(5) if "norm" in has else nn.Identity()
        self.spare = nn.Linear(2, 2) if "unused" in has else None
        self.nothing = nn.Parameter(torch.empty(0), requires_grad="empty" in has)
        self.gain = nn.Parameter(torch.ones(()))
        self.register_buffer("codes", torch.zeros(5))
        self.to(script.dtype)
        if script.has_wide_scalar:
            self.gain.data = self.gain.data.to(torch.promote_types(script.dtype, torch.float32))
        if "tied" in has:
            self.second.weight = self.first.weight
        if "one memory" in has:
            self.second.bias.data = self.first.bias.data
        self.third.requires_grad_("frozen" not in has)
        if "private" in has:
            self._ddp_params_and_buffers_to_ignore = ["own.weight", "own.bias"]
            self.own.bias.data += dist.get_rank()

    def forward(self, x):
        if "moves" in self.has and self.may_move:  # as cuDNN does with an LSTM's weights
            with torch.no_grad():
                self.first.weight.set_(self.first.weight.clone())
        if "codebook" in self.has:
            self.codes.lerp_(x[0], 0.5)
        x = self.second(self.norm(self.first(x + self.codes)).tanh())
        return self.gain * self.own(self.third(x).tanh()) + self.nothing.sum()


def wrap(model, script):
    options = {"find_unused_parameters": "unused" in script.features}
    if script.wrapper == "replicate":
        return replicate(model, ignored_modules=[model.own] * ("private" in script.features), **options)
    if script.wrapper == "none":
        return DistributedDataParallel(model, **options, **OWN_BUFFERS)
    ddp = DistributedDataParallel(model, **({"static_graph": True} if script.wrapper == "static" else options))
    return ddp.forward if script.wrapper == "forward" else ddp


def step(forward, optimizers, script, number):
    x = torch.randn(8, 5, generator=torch.Generator().manual_seed(2 * number + dist.get_rank())).to(script.dtype)

    def closure():
        (forward(x) - x.sin()).float().square().mean().backward()

    closure()
    for optimizer in optimizers:
        optimizer.step(*[closure] * (script.optimizer == "sam"))
        optimizer.zero_grad()


def snapshot(model):
    return torch.cat([each.detach().flatten().double() for each in model.parameters()])


def ours(script, method):
    """Return the weights after each step, and the final ones."""
    model = Model(script)
    model.may_move = True
    forward = model if script.wrapper in ("none", "later") else wrap(model, script)
    inner = OPTIMIZERS[script.optimizer]([each for each in model.parameters() if each.requires_grad])
    settings = {} if method == "allreduce" else {"period": PERIOD}
    optimizer = DistributedOptimizer(inner, model, method, timeout_s=30, **settings)
    forward, seen = wrap(model, script) if script.wrapper == "later" else forward, []
    for number in range(STEPS):
        if "converted" in script.features and (number, dist.get_rank()) == (4, 0):
            for each in model.parameters():  # as model.cpu() and back would
                dtype, each.data = each.dtype, each.data.to(torch.complex128)
                each.data = each.data.real.to(dtype, copy=True)
        step(forward, [optimizer], script, number)
        seen.append(snapshot(model))
    optimizer.finish()
    shared = [each.double().flatten() for name, each in model.state_dict().items() if not is_private(name, script)]
    assert torch.equal(*of_all(torch.cat(shared)))
    return torch.stack([*seen, snapshot(model)])


def is_private(name, script):
    return "private" in script.features and name.startswith("own.")


def by_hand(script, method):
    model, seen = Model(script), []
    model.may_move = False
    forward = wrap(model, script) if method == "allreduce" else model
    optimizers = OPTIMIZERS[script.optimizer]([each for each in model.parameters() if each.requires_grad])
    shared = [each for name, each in model.named_parameters() if each.requires_grad and not is_private(name, script)]
    anchors = [each.detach().to(torch.promote_types(script.dtype, torch.float32), copy=True) for each in shared]
    momenta = [torch.zeros_like(each) for each in anchors]
    for number in range(STEPS + 1):
        if number < STEPS:
            step(forward, optimizers, script, number)
        if method != "allreduce" and (number + 1) % PERIOD == 0:  # the last one completes the interval
            for each, anchor, momentum in zip(shared, anchors, momenta, strict=True):
                if model.gain.dtype.itemsize == 2:
                    mean = anchor + of_all(each.data - anchor.to(each.dtype)).sum(0) / 2
                else:
                    mean = of_all(each.data.to(anchor.dtype)).mean(0)
                if method == "diloco":
                    delta = anchor - mean
                    momentum.copy_(delta.add(momentum, alpha=0.9))
                    mean = anchor.sub(delta.add(momentum, alpha=0.9), alpha=0.7)
                anchor.copy_(mean)
            for each, anchor in zip(shared, anchors, strict=True):
                each.data.copy_(anchor)
                if (master := optimizers[0].state.get(each, {}).get("master")) is not None:
                    master.copy_(torch.where(master.to(each.dtype) == each, master, each.data))
        seen.append(snapshot(model))
    return torch.stack(seen)


@pytest.mark.slow
@pytest.mark.parametrize(
    "method",
    [pytest.param("allreduce", marks=pytest.mark.slow), pytest.param("local_sgd", marks=pytest.mark.slow), "diloco"],
)
@on_ranks(2)
def test_random_scripts_are_right_or_refused(method):
    stream, outcomes = random.Random(method), Counter()
    for _ in range(SCRIPTS):
        script = Script.draw(stream)
        with warnings.catch_warnings(action="ignore"):  # a warning is no excuse for another result
            try:
                result = ours(script, method)
            except DistsgdError:
                assert method != "allreduce", script
                assert script.optimizer in NEED_ONE_GRADIENT, script
                outcomes["refused"] += 1
                continue
            assert torch.equal(result, by_hand(script, method)), script
        outcomes["equal"] += 1
    assert outcomes["equal"] > SCRIPTS / 2
