"""Models, losses, data and methods that use Python in ways that a simulator may get wrong."""

import itertools
import random
from collections import deque
from dataclasses import dataclass, field
from functools import cache
from typing import ClassVar

import numpy as np
import torch
from torch import nn
from torch.nn.utils import parametrizations, prune

from distsgd import InMemory, Stepwise
from distsgd.algorithms.compression.encoding import Compression

GLOBAL = {}
SHARED, ACTIVATION = nn.LayerNorm(8), nn.Tanh()


class Net(nn.Module):
    """`how` names a method, which may change the new model, or return a function of the hidden values."""

    def __init__(self, how="plain"):
        super().__init__()
        self.first, self.middle, self.last = nn.Linear(64, 8), nn.Identity(), nn.Linear(8, 10)
        self.change = getattr(self, how)()

    def forward(self, x):
        hidden = self.middle(self.first(x.flatten(1))).tanh()
        return self.last(self.change(hidden) if self.change else hidden)

    def plain(self):
        pass

    def tensor_hook(self):
        self.first.weight.register_hook(lambda g: g * (torch.arange(64) % 2))

    def accumulation_hook(self):
        def clip(parameter):
            parameter.grad.clamp_(-0.01, 0.01)

        self.first.weight.register_post_accumulate_grad_hook(clip)

    def module_hook(self):
        self.first.register_forward_hook(lambda layer, inputs, output: output * self.last.bias.sum())

    def closure(self):
        return lambda hidden: hidden * (2 if self.training else 1)

    def pruned(self):
        prune.l1_unstructured(self.first, "weight", 0.5)

    def parametrized(self):
        parametrizations.weight_norm(self.first)
        parametrizations.spectral_norm(self.last)

    def cached(self):
        def scaled(hidden):
            if not hasattr(self, "scale"):
                self.scale = torch.arange(8.0)
            self.hidden = hidden
            return self.hidden * self.scale

        return scaled

    def python_draws(self):
        def mixed(hidden):
            if not self.training or random.random() < 0.5:
                return hidden
            return hidden * np.random.beta(2, 2) + torch.rand(())

        return mixed

    def late_dropout(self):
        self.register_buffer("passes", torch.tensor(0))
        return lambda hidden: nn.functional.dropout(hidden, training=self.training and bool(self.passes.add_(1) > 4))

    def late_python_draws(self):
        self.register_buffer("passes", torch.tensor(0))
        return lambda hidden: hidden * (random.random() if self.training and self.passes.add_(1) > 4 else 1)

    def noisy_backward(self):
        self.first.weight.register_hook(lambda g: g * torch.rand_like(g))

    def batch_statistics(self):
        self.middle = nn.Sequential(nn.Unflatten(1, (2, 4)), nn.BatchNorm1d(2, track_running_stats=False), nn.Flatten())

    def centred_batch(self):
        return lambda hidden: hidden - hidden.mean(0)

    def in_double(self):
        self.double().first.register_forward_pre_hook(lambda _, inputs: inputs[0].double())

    def fresh_noise(self):
        return lambda hidden: hidden + np.random.default_rng().normal()

    def probe(self):
        self.middle = nn.Sequential(nn.BatchNorm1d(8), nn.Dropout()).requires_grad_(False).eval()

    def resting_layer(self):
        self.last.eval()

    def loaded(self):
        self.middle = nn.BatchNorm1d(8)
        self.eval()

    def new_head(self):
        self.middle = nn.BatchNorm1d(8)
        self.eval().last = nn.Linear(8, 10)

    def global_layers(self):
        self.middle = SHARED

    def global_layers_and_hook(self):
        self.middle = ACTIVATION
        self.tensor_hook()

    def torch_generator(self):
        self.generator = torch.Generator().manual_seed(0)
        return lambda hidden: hidden + torch.rand((), generator=self.generator)

    def numpy_generator(self):
        generator = np.random.default_rng(0)
        return lambda hidden: hidden + generator.normal()

    def late_counter(self):
        self.steps = torch.zeros(())
        return lambda hidden: hidden * (1 + (self.steps.add_(1) > 100))

    def global_counter(self):
        def counted(hidden):
            GLOBAL["passes"] = GLOBAL.get("passes", 0) + 1
            return hidden

        return counted

    def first_batch(self):
        def centred(hidden):
            self.centre = getattr(self, "centre", hidden.detach().mean(0))
            return hidden - self.centre

        return centred

    def unseeded_mask(self):
        mask = torch.from_numpy(np.random.default_rng().random(8)).float()
        return lambda hidden: hidden * mask


class OwnTrain(Net):
    def __init__(self, how="plain"):
        super().__init__(how)
        self.middle = nn.BatchNorm1d(8)

    def train(self, mode=True):
        super().train(mode)
        self.middle.eval()
        return self


class Annealed:
    calls = 0

    def __call__(self, outputs, targets):
        self.calls += 1
        return nn.functional.cross_entropy(outputs * (1 + (self.calls > 100)), targets)


class Noisy(InMemory):
    def __init__(self, has_generator=False):
        stream = torch.Generator().manual_seed(0)
        images, labels = torch.rand(100, 1, 8, 8, generator=stream), torch.arange(100) % 10
        super().__init__((images[20:], labels[20:]), (images[:20], labels[:20]), classes=10, mean=[0.5], std=[0.3])
        self.generator = stream if has_generator else None

    def train_batch(self, indices, **settings):
        images, labels = super().train_batch(indices, **settings)
        return images + torch.rand((), generator=self.generator), labels


@cache
def singleton():
    return [0]


@cache
def weight(size):
    return torch.ones(size).sum()


class Kept:
    def __init__(self):
        self.last, self.total = deque(maxlen=3), np.zeros(1)
        self.stream, self.of_torch = random.Random(0), torch.Generator().manual_seed(0)


def tally(kept=[]):  # noqa: B006
    kept.append(None)
    return len(kept)


def closed_counter():
    count = 0

    def advance():
        nonlocal count
        count += 1
        return count

    return advance


@dataclass
class Remembering(Stepwise):
    """It counts its steps in a `place` outside its state."""

    place: str = "nowhere"
    nested: dict = field(default_factory=lambda: {"inner": {"count": 0}})
    of_class: ClassVar[list] = [0]

    def __post_init__(self):
        self.tensor, self.closure, self.counter = torch.zeros(()), closed_counter(), itertools.count(1)
        self.generator = np.random.default_rng(0)

    def begin(self, worker, x):
        if self.place == "object":
            self.kept, self.worker = Kept(), worker
        return super().begin(worker, x)

    def count(self, s):
        match self.place:
            case "nowhere":
                return s.k
            case "nested":
                self.nested["inner"]["count"] += 1
                return self.nested["inner"]["count"]
            case "vector":
                self.nested["inner"]["count"] = self.nested["inner"]["count"] + s.x.square().mean()
                return self.nested["inner"]["count"]
            case "tensor":
                return self.tensor.add_(1)
            case "closure":
                return self.closure()
            case "iterator":
                return next(self.counter)
            case "generator":
                return self.generator.random()
            case "object":
                self.kept.last.append(s.x)
                self.kept.total += self.kept.stream.random() + float(torch.rand((), generator=self.kept.of_torch))
                return self.kept.total[0] * self.kept.last[0].square().mean() * weight(3)
            case "draws":
                return random.random() + np.random.rand() + torch.rand(())
            case "default":
                return tally()
            case "helper":
                from users_helper import totals

                totals["sum"] = totals["sum"] + s.x.square().mean()
                return totals["sum"]
        kept = {"global": GLOBAL.setdefault("steps", [0]), "class": self.of_class, "cache": singleton()}[self.place]
        kept[0] += 1
        return kept[0]

    async def step(self, worker, s):
        s.x = worker.descend(s.x, await worker.gradient(s.x) / (1 + self.count(s)))
        s.k += 1


class Counting(torch.optim.SGD):
    def __init__(self, parameters, lr, counts=True, **_):
        super().__init__(parameters, lr, momentum=0.5)
        self.counts, self.steps = counts, 0

    def step(self):
        self.steps += self.counts
        for parameter in self.param_groups[0]["params"]:
            parameter.grad /= 1 + self.steps
        super().step()


class CountingInClass(torch.optim.SGD):
    steps = 0

    def __init__(self, parameters, lr, **_):
        super().__init__(parameters, lr)

    def step(self):
        type(self).steps += 1
        self.param_groups[0]["params"][0].grad /= self.steps
        super().step()


class Smoothing(Compression):
    """It keeps its last vector in an attribute."""

    feedback, last = False, 0.0

    async def mean(self, worker, x, group, memory):
        self.last = (self.last + x) / 2
        return await worker.all_reduce(self.last.tanh(), group)


@dataclass
class Heating(Stepwise):
    """It sets a global that `heated` reads."""

    async def step(self, worker, s):
        s.x, s.k = worker.descend(s.x, await worker.gradient(s.x)), s.k + 1
        GLOBAL["heat"] = s.k


def heated(outputs, targets):
    return nn.functional.cross_entropy(outputs / GLOBAL.get("heat", 1), targets)


def counting_schedule(span, **_):
    return lambda step: 1 / tally()


class Decaying:
    def __init__(self, span, **_):
        self.factor = 1.0

    def __call__(self, step):
        self.factor *= 0.9
        return self.factor


def forget():
    """Leave this module as a new process finds it."""
    GLOBAL.clear()
    GLOBAL["steps"], Remembering.of_class[0], singleton()[0] = [0], 0, 0
    CountingInClass.steps = 0
    tally.__defaults__[0].clear()
