"""A small model, its data and a training loop, as a user might write them."""

import functools
import io
import sys
import warnings

import pytest
import torch
import torch.distributed as dist
from rank_pool import run_processes
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.own_loop.stepper import STEPPERS


def on_ranks(size):
    """Run the body of a test on each rank of a process group."""

    def decorate(test):
        @pytest.mark.multiproc
        @functools.wraps(test)
        def run(**arguments):
            run_processes(_run_body, size, test.__module__, test.__name__, arguments)

        return run

    return decorate


def _run_body(file, name, arguments):
    __import__(file)
    with warnings.catch_warnings(action="error"):
        warnings.filterwarnings("ignore", "'_UnionGenericAlias' is deprecated")  # torch 2.15's compiler uses it
        getattr(sys.modules[file], name).__wrapped__(**arguments)
    for stepper in [*STEPPERS]:  # as at the end of a script
        stepper.close()
    dist.barrier()


def network(*middle, seed=0):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(6, 9), *middle, nn.Tanh(), nn.Linear(9, 5), nn.Tanh(), nn.Linear(5, 1))


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)


def wrapped(method, model=None, make=sgd, **settings):
    model = network() if model is None else model
    return model, DistributedOptimizer(make(model), model, method, **{"timeout_s": 60} | settings)


def loss_of(model, step, ranks=None):
    """Return the loss on this rank's batch, or on the batches of several ranks together."""
    streams = [torch.Generator().manual_seed(100 * step + rank) for rank in ranks or [dist.get_rank()]]
    x = torch.cat([torch.randn(8, 6, generator=stream) for stream in streams])
    return (model(x).float() - x[:, :1].sin()).square().mean()


def train(model, optimizer, steps, ranks=None):
    for step in range(steps) if isinstance(steps, int) else steps:
        loss_of(model, step, ranks).backward()
        optimizer.step()
        optimizer.zero_grad()
    return vector(model)


def vector(model):
    whole = [each.full_tensor() if hasattr(each, "full_tensor") else each for each in model.parameters()]
    return torch.cat([each.detach().flatten() for each in whole])


def of_all(x):
    """Stack every rank's x."""
    dist.all_gather(xs := [torch.empty_like(x) for _ in range(dist.get_world_size())], x)
    return torch.stack(xs)


def average_by_hand(model):
    for parameter in model.parameters():
        parameter.data.copy_(of_all(parameter.data.contiguous()).mean(0))


def stored(state, rank=None):
    """Pass a state through a file. With `rank`, all ranks read that rank's file."""
    torch.save(state, file := io.BytesIO())
    content = [file.getvalue()]
    if rank is not None:
        dist.broadcast_object_list(content, rank)
    return torch.load(io.BytesIO(content[0]), weights_only=True)
