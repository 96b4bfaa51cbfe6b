"""The rows of the table: hand-written loops, torch's own methods, torchft and distsgd."""

import itertools
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.distributed.optim import PostLocalSGDOptimizer
from torch.nn.parallel import DistributedDataParallel

from distsgd.participant.optimizer import DistributedOptimizer
from peers import with_torchft
from peers.loop import OUTER_LR, OUTER_MOMENTUM, WORKERS, Local, Loop, Row

PERIOD = 2
STREAMING_PERIOD, FRAGMENTS = 8, 4  # torchft needs more steps between two fragments than the one step of overlap


def alone(local: Local) -> Loop:
    return Loop(local.model, local.inner.step)


def periodically(local: Local, outer_step: Callable[[], None]) -> Loop:
    steps = itertools.count(1)

    def step() -> None:
        local.inner.step()
        if next(steps) % local.period == 0:
            outer_step()

    return Loop(local.model, step)


def local_sgd_by_hand(local: Local) -> Loop:
    def outer_step() -> None:
        for parameter in local.model.parameters():
            dist.all_reduce(parameter.data)
            parameter.data.div_(WORKERS)

    return periodically(local, outer_step)


def diloco_by_hand(local: Local) -> Loop:
    state = [(each.data, each.data.clone(), torch.zeros_like(each)) for each in local.model.parameters()]

    def outer_step() -> None:
        for x, anchor, momentum in state:
            dist.all_reduce(x)
            delta = x.div_(-WORKERS).add_(anchor)
            momentum.mul_(OUTER_MOMENTUM).add_(delta)
            x.copy_(anchor.sub_(delta.add_(momentum, alpha=OUTER_MOMENTUM), alpha=OUTER_LR))

    return periodically(local, outer_step)


def ddp(local: Local, views: bool) -> Loop:
    return Loop(DistributedDataParallel(local.model, gradient_as_bucket_view=views), local.inner.step)


def ddp_with_power_sgd(local: Local) -> Loop:
    model = DistributedDataParallel(local.model, bucket_cap_mb=10_000)  # on gloo, several buckets can block the hook
    model.register_comm_hook(PowerSGDState(None, 4, start_powerSGD_iter=2), powerSGD_hook)
    return Loop(model, local.inner.step)


def post_local_sgd(local: Local) -> Loop:
    averager = PeriodicModelAverager(local.period, warmup_steps=local.period - 1)
    return Loop(local.model, PostLocalSGDOptimizer(local.inner, averager).step)


def with_distsgd(local: Local, method: str, is_elastic: bool, **settings: Any) -> Loop:
    if is_elastic:
        settings |= {"elastic": local.folder / "team", "rank": local.rank, "workers": WORKERS, "detection_s": 60}
    optimizer = DistributedOptimizer(local.inner, local.model, method, worker=local.shards, **settings)
    return Loop(local.model, optimizer.step, optimizer)


def ours(method: str, *compressions: str, **settings: Any) -> Iterator[Row]:
    """Yield a method's rows without and with each compression, and then the same with `elastic`."""
    for is_elastic, compression in itertools.product((False, True), (None, *compressions)):
        name = " ".join(filter(None, ["distsgd", method, compression, "elastic" if is_elastic else None]))
        start = partial(with_distsgd, method=method, is_elastic=is_elastic, compression=compression, **settings)
        yield Row(name, settings.get("period", 1), start, is_elastic)


ALONE = Row("no communication", 1, alone)
ROWS = [
    ALONE,
    Row("torch DDP", 1, partial(ddp, views=False)),
    Row("torch DDP with bucket views", 1, partial(ddp, views=True)),
    Row("torch DDP with PowerSGD", 1, ddp_with_power_sgd),
    *ours("allreduce", "int8", "power_sgd"),
    Row("hand-written local SGD", PERIOD, local_sgd_by_hand),
    Row("torch PostLocalSGD", PERIOD, post_local_sgd),
    Row("torchft local SGD", PERIOD, with_torchft.local_sgd),
    *ours("local_sgd", period=PERIOD),
    Row("hand-written DiLoCo", PERIOD, diloco_by_hand),
    Row("torchft DiLoCo", PERIOD, with_torchft.diloco),
    *ours("diloco", "int8", "int4", period=PERIOD),
    Row("torchft Streaming DiLoCo", STREAMING_PERIOD, partial(with_torchft.diloco, fragments=FRAGMENTS)),
    *ours("streaming_diloco", "int4", period=STREAMING_PERIOD, fragments=FRAGMENTS, overlap=1),
    *ours("sparseloco", period=PERIOD),
    *ours("split_local_sgd", "int8", period=PERIOD),
    *ours("sgp"),
]
