"""What the integrations share. Some scripts have several optimizers, each for a part of the model, such as a GAN."""

import math
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.own_loop.method import AUTO
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
from distsgd.participant.participant import Participant


def with_length(method: object, settings: Mapping[str, Any], steps: float | None) -> dict[str, Any]:
    """Give "auto" the length of the training, if the framework knows it and the user has not said it."""
    is_known = method == AUTO and steps is not None and 0 < steps < float("inf")
    return ({"total_steps": int(steps or 0)} if is_known else {}) | dict(settings)


def put_inside(outer: Any, optimizer: Optimizer) -> None:
    """Replace the optimizer in Accelerate's wrapper. Unpickling does all that it takes, also for a GradScaler."""
    outer.__setstate__({"optimizer": optimizer})


def copies_in(trainer: Any) -> list[nn.Module]:
    """Return the models that Lightning's callbacks keep, as EMA and SWA do."""
    values = (each for callback in trainer.callbacks for each in vars(callback).values())
    return [each for each in values if isinstance(each, nn.Module) and any(True for _ in each.parameters())]


def by_class(callbacks: Iterable[object]) -> dict[str, object]:
    """Name the callbacks alike on all machines, even if only some have a logger among them."""
    named: dict[str, object] = {}
    for each in callbacks:
        name = type(each).__name__
        while name in named:
            name += "'"
        named[name] = each
    return named


def parameters_of(*optimizers: Optimizer) -> list[Tensor]:
    return [each for optimizer in optimizers for group in optimizer.param_groups for each in group["params"]]


def trained_by(optimizer: Optimizer, modules: Iterable[nn.Module]) -> nn.Module | None:
    """Return those of the modules that the optimizer trains, as one model. Return None if it trains others too."""
    parameters = {*parameters_of(optimizer)}
    parts = nn.ModuleList(module for module in modules if not parameters.isdisjoint(module.parameters()))
    if not parameters <= {*parts.parameters()}:
        return None
    return parts[0] if len(parts) == 1 else parts


def all_averaged(optimizers: Iterable[DistributedOptimizer], *copies: nn.Module, call: str = "") -> ExitStack:
    """Enter `averaged()` of each optimizer. Closing the result leaves them all.

    `call` is the user's call that saves, for error messages. Saving only reads the model.
    """
    with ExitStack() as stack:
        for number, optimizer in enumerate(optimizers):
            participant = participant_of(optimizer)
            if call:
                participant.processes.meet(call)
            stack.enter_context(participant.averaged(*copies if number == 0 else (), only_reads=bool(call)))
        return stack.pop_all()


def with_outside(model: nn.Module, optimizer: Optimizer | list[Optimizer]) -> nn.Module:
    """Add what the optimizer trains outside the model, such as the classifier of a loss."""
    inside = {*model.parameters()}
    trained = parameters_of(*optimizer) if isinstance(optimizer, list) else parameters_of(optimizer)
    outside = [each for each in trained if each not in inside]
    if len(outside) in (0, len(trained)) or not all(isinstance(each, nn.Parameter) for each in outside):
        return model  # an optimizer of another model is refused
    return nn.ModuleDict({"model": model, "outside": nn.ParameterList(outside)})


def show_inner(optimizer: DistributedOptimizer) -> DistributedOptimizer:
    """Lightning's `LearningRateMonitor` looks for this attribute. Without it, that logs a second rate."""
    vars(optimizer)["optimizer"] = optimizer.optimizers[0]
    return optimizer


def agreed_on(participant: Participant, metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return the numbers of an evaluation by which all machines decide: the owner's, or else their mean."""
    if participant.owner is None:
        return mean_of(participant, metrics)
    own = {key: float(value) for key, value in metrics.items() if _is_number(value)}
    theirs = participant.of_owner(own)
    return {key: theirs.get(key, value) for key, value in own.items()}


def update_to_agreed(participant: Participant, metrics: dict[str, Any]) -> None:
    """Replace the numbers that differ from the agreed ones. So a whole number stays one."""
    metrics.update({key: each for key, each in agreed_on(participant, metrics).items() if each != metrics[key]})


def mean_of(participant: Participant, metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return the machines' mean of each number. With a split batch, it goes by quota."""
    own = {key: float(value) for key, value in metrics.items() if _is_number(value)}
    theirs = participant.gather(own)
    means = {}
    for key in own:
        values = {rank: each[key] for rank, each in theirs.items() if key in each}
        weights = [max(participant.quota_of(rank), 1e-9) for rank in values]
        total = sum(weight * value for weight, value in zip(weights, values.values(), strict=True))
        means[key] = own[key] if len({*values.values()}) == 1 else total / sum(weights)
    return means


def _is_number(value: Any) -> bool:
    is_scalar = isinstance(value, Tensor) and value.numel() == 1
    return is_scalar or (isinstance(value, int | float) and not isinstance(value, bool) and value != math.inf)
