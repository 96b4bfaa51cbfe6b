"""Refuses what cannot go on without a worker, and what a returning worker would not get."""

import warnings
import zlib
from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from distsgd.errors import LoopError, require
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.fingerprints import checksum
from distsgd.own_loop.flat_model import FlatModel, is_sharded
from distsgd.own_loop.layout import Processes
from distsgd.own_loop.method import Method
from distsgd.runner.configuration.losses import goes_on, gossips


def check_fit(method: Method, worker: Processes, parameters: Sequence[Tensor]) -> None:
    problem = "is sharded, but with elastic each process needs the whole model"
    require(not any(map(is_sharded, parameters)), "model", ..., problem, "leave out fully_shard")
    is_one = worker in (None, "gpu") or (not isinstance(worker, str) and worker is not None and worker.size() == 1)
    value = worker if isinstance(worker, str) else ...
    require(is_one, "worker", value, "with elastic, each process is a worker", "leave it out")
    name, problem = type(method.compression).__name__, "needs every message, so it does not work with elastic"
    require(method.compression is None, "compression", name, problem, 'use compression="none"')
    remedy = "use one that only averages (allreduce, local_sgd, diloco) or only gossips (sgp, dpsgd, noloco)"
    can_lose = goes_on(method.algorithm) or gossips(method.algorithm)
    require(can_lose, "method", method.name, "cannot do without a worker, so it does not work with elastic", remedy)


def not_handed_over(flat: FlatModel, optimizers: Sequence[Optimizer]) -> dict[str, object]:
    """Describe what each worker must build in the same way. Frozen weights are not sent, because they may be huge."""
    trained, named = {*flat.parameters}, flat.model.named_parameters()
    sums = [checksum(each.detach()) for name, each in named if each not in trained and name not in flat.private]
    return {
        "optimizer": ", ".join(type(each).__name__ for each in optimizers),
        "frozen parameters": f"values with the checksum {zlib.crc32(repr(sums).encode()):08x}",
    }


def check_shared(shared: Sequence[Any], optimizers: Sequence[Optimizer]) -> None:
    for each in shared:
        has_state = hasattr(each, "state_dict") and hasattr(each, "load_state_dict")
        is_data = isinstance(each, Iterable) and not isinstance(each, torch.nn.Module)
        problem, remedy = "would give all workers the same batches", "leave it out, and choose batches by step and rank"
        require(not (has_state and is_data), "shared", type(each).__name__, problem, remedy)
        require(has_state, "shared", type(each).__name__, "needs the methods state_dict and load_state_dict")
    has_scheduler = any(hasattr(each.step, "_wrapped_by_lr_sched") for each in optimizers)
    if has_scheduler and not any(hasattr(each, "optimizer") for each in shared):
        warnings.warn("a returning worker would restart its schedule; write steps(total, scheduler)", stacklevel=3)


def check_step(membership: ElasticLoop, has_scaler: bool) -> None:
    if not membership.worker.takes_part:
        raise LoopError("with elastic, workers join in steps(); write: for step in optimizer.steps(total)")
    request = membership.stepper.request
    averages_gradients = request is not None and request.mean_over is not None
    if has_scaler and averages_gradients and not any(isinstance(x, torch.GradScaler) for x in membership.shared):
        raise LoopError("a returning worker would scale its gradients differently; write steps(total, scaler)")
