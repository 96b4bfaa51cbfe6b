"""Checks the arguments of `DistributedOptimizer`, and builds a `Participant` from them."""

import sys
import weakref
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.algorithms.worker import Algorithm
from distsgd.core import torch_names
from distsgd.core.conf.checks import check_offload
from distsgd.core.joined import SPLIT, TAKES_PART, Joined, joined
from distsgd.core.script_process import training_number
from distsgd.core.survival import may_grow
from distsgd.errors import require
from distsgd.own_loop.auto.chooser import Auto, Chooser
from distsgd.own_loop.auto.report import other_arguments
from distsgd.own_loop.diagnosis import checks
from distsgd.own_loop.elastic import checks as elastic_checks
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.place import Place
from distsgd.own_loop.gradients import wrappers
from distsgd.own_loop.method import AUTO, Method, make_method
from distsgd.own_loop.ranks.layout import Layout, Processes, Solo
from distsgd.own_loop.script.flat_model import FlatModel, is_sharded, reshard
from distsgd.own_loop.script.inner import Inner
from distsgd.own_loop.script.probe import holds_a_copy
from distsgd.own_loop.stepper import STEPPERS, Boundary, Stepper
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.worker import LoopWorker
from distsgd.participant.at_place import AtPlace
from distsgd.participant.participant import Participant
from distsgd.split_batch.settings import Settings

FLAGS = "topology", "compression", "offload", "detection_s", "timeout_s"  # `distsgd join --set` overrides these
GUESSES = "model", "loader"  # these keys of `--set` name the variables of a plain script


@dataclass(kw_only=True)
class Arguments:
    """Those of `DistributedOptimizer`, which explains them."""

    method: str | Algorithm
    settings: dict[str, Any]
    topology: Any
    compression: Any
    worker: Processes
    steps_per_epoch: int | None
    seed: int
    timeout_s: float
    elastic: Any
    rank: int | None
    workers: int | None
    detection_s: float | None
    full_handover: bool
    offload: bool

    def method_for(self, workers: int, present: int | None = None) -> Method:
        options = self.settings, self.topology, self.compression
        return make_method(self.method, *options, workers, self.steps_per_epoch, present)


def build(owner: Optimizer, optimizers: Sequence[Optimizer], model: nn.Module, given: Arguments) -> Participant:
    """The participant leaves the training once the script has dropped its `owner`."""
    checks.check_arguments(optimizers, model, given.steps_per_epoch, given.seed, given.timeout_s)
    if launcher := joined():
        given = _with_flags(given, launcher)
    auto = None
    if isinstance(given.method, str) and given.method == AUTO:
        auto = Auto.checked(
            given.settings, topology=given.topology, compression=given.compression, offload=given.offload
        )
        given = replace(given, method="allreduce", settings={})
    reshard(model)
    ddps = wrappers.around([*model.parameters()])
    private = wrappers.ignored_by_ddp(model, *ddps)
    named = checks.trained_parameters(optimizers, model, private)
    first = next(iter(named.values()))
    place = _place(given, launcher, first)
    layout = place or _layout(given, first)
    method = _checked_method(given, layout)
    checks.check_fit(method, optimizers, named, layout)
    same = _compared(given, method, auto, [*named.values()])
    checks.check_agreement(layout, **same)
    behaviours = checks.checked_behaviours(method, optimizers, layout, first.device)
    has_copy = any(b.undoes_moves and holds_a_copy(o) for o, b in zip(optimizers, behaviours, strict=True))
    for earlier in [each for each in STEPPERS if not {*named.values()}.isdisjoint(each.flat.parameters)]:
        earlier.close()

    with plain_arithmetic(first.device), ExitStack() as on_error:
        entries = (*model.named_parameters(), *model.named_buffers())
        flat = FlatModel(model, named, {name for name, each in entries if each in private})
        if layout.workers > 1:
            checks.warn_of_wide_messages(method, named, flat.dtype)
        stay_inside = None if method.shares_gradients else layout.row
        inner = Inner(optimizers, flat, method.steps_in_place, behaviours, stay_inside)
        if not place:
            is_stale = checks.copy_first_model(flat, layout) and any(layout.gather(has_copy))
            problem = "differs between ranks, and the optimizer has already copied each rank's weights"
            require(not is_stale, "model", ..., problem, "build the model with the same seed on all ranks")
        worker = LoopWorker(layout, inner, method, given.steps_per_epoch, given.seed, given.offload)
        stepper = Stepper(method, worker, ddps)
        on_error.callback(stepper.close)
        others = None if launcher else other_arguments(given.worker, given.elastic, given.rank, given.workers)
        stepper.chooser = chooser = Chooser(stepper, auto, others) if auto else None
        loop = _membership(stepper, place, same, given.full_handover) if place else None
        participant = AtPlace(owner, loop, chooser) if loop else Participant(owner, stepper, chooser)
        stepper.prepare(Boundary())
        if chooser and not place:
            chooser.advance()
        on_error.pop_all()
    weakref.finalize(owner, _close, stepper)
    return participant


def _with_flags(given: Arguments, launcher: Joined) -> Arguments:
    """Combine the arguments with the flags of `distsgd join`. Those of `--set` win."""
    TAKES_PART[:] = [True]
    training_number(launcher)
    name = given.method if isinstance(given.method, str) else type(given.method).__name__
    problem, remedy = f"the script itself asks for {name}", "leave out the flag, or change the script"
    require(launcher.method in (None, name), "--method", launcher.method, problem, remedy)
    merged = given.settings | {key: each for key, each in launcher.settings.items() if key not in GUESSES}
    if name != AUTO and "total_steps" in launcher.settings:  # it may only say where a script of Accelerate ends
        del merged["total_steps"]
    ours = Settings._fields if launcher.batch == SPLIT else ["check"]
    settings = {key: value for key, value in merged.items() if key not in ours}
    named = {key: settings.pop(key) for key in FLAGS if key in settings}
    return replace(given, settings=settings, worker="node" if given.worker is None else given.worker, **named)


def _place(given: Arguments, launcher: Joined | None, first: Tensor) -> Place | None:
    require(isinstance(given.full_handover, bool), "full_handover", given.full_handover, "must be True or False")
    if not launcher and given.elastic in (False, None):
        for key in ("rank", "workers", "detection_s"):
            require(getattr(given, key) is None, key, getattr(given, key), "only works with elastic=True")
        require(not given.full_handover, "full_handover", True, "only works with elastic=True")
        return None
    inside = None if given.worker in (None, "gpu") and not launcher else _layout(given, first)
    inside = None if isinstance(inside, Solo) else inside
    if launcher:
        grows = may_grow(given.method_for(launcher.shares).algorithm)
        return Place.of(launcher, grows, given.detection_s, given.timeout_s, inside)
    return Place(given.elastic, given.rank, given.workers, given.detection_s, given.timeout_s, inside)


def _layout(given: Arguments, first: Tensor) -> Layout:
    if not torch.distributed.is_initialized():
        return Solo(given.worker, given.timeout_s)
    torch_names.check("a process group", "DistributedOptimizer in a process group")
    with plain_arithmetic(first.device):
        return Layout(given.worker, is_sharded(first), first.device, given.timeout_s)


def _checked_method(given: Arguments, layout: Layout) -> Method:
    method = given.method_for(layout.workers, layout.first_workers)
    if layout.is_elastic:
        elastic_checks.check_fit(method)
    require(isinstance(given.offload, bool), "offload", given.offload, "must be True or False")
    if given.offload:
        check_offload(method.algorithm, method.name)
    return method


def _compared(given: Arguments, method: Method, auto: Auto | None, parameters: list[Tensor]) -> dict[str, object]:
    return {
        "method": str(auto or method.description),
        "dtype": ", ".join(sorted({str(each.dtype) for each in parameters})),
        "model": checks.describe(parameters),
        "memory_format": checks.memory_format(parameters),
        "seed": given.seed,
        "steps_per_epoch": given.steps_per_epoch if method.synchronous else None,
    }


def _membership(stepper: Stepper, place: Place, same: dict[str, object], is_full: bool) -> ElasticLoop:
    same = same | elastic_checks.not_handed_over(stepper.flat, stepper.inner.optimizers)
    same["workers"] = place.workers
    count = "any number of" if place.has_one_link else place.local.size
    same["worker"] = f"{count} {'shards' if place.local.is_sharded else 'processes'}"
    return ElasticLoop(stepper, place, same, is_full)


def _close(stepper: Stepper) -> None:
    stepper.close(drain=not hasattr(sys, "last_value"))  # a script that has crashed must not wait for the others
