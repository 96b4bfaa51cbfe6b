"""What the integrations share. Some scripts have several optimizers, each for a part of the model, such as a GAN."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from typing import Any

from torch import nn
from torch.optim import Optimizer

from distsgd.own_loop.method import AUTO
from distsgd.own_loop.optimizer import DistributedOptimizer


def surround(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """Replace a method of one object. `around` gets the original as its first argument."""
    original = getattr(owner, name)
    vars(owner)[name] = wraps(original)(partial(around, original))


def surround_all(owner: Any, arounds: Mapping[str, Callable[..., Any]]) -> None:
    for name, around in arounds.items():
        surround(owner, name, around)


@contextmanager
def patched(owner: Any, values: Mapping[str, Any]) -> Iterator[None]:
    """Set attributes of a framework's object, and restore them afterwards."""
    own = vars(owner)
    before = {name: own[name] for name in values if name in own}
    own.update(values)
    try:
        yield
    finally:
        for name in values:
            own.pop(name, None)
        own.update(before)


def with_length(method: object, settings: Mapping[str, Any], steps: float | None) -> dict[str, Any]:
    """Give "auto" the length of the training, if the framework knows it and the user has not said it."""
    is_known = method == AUTO and steps is not None and 0 < steps < float("inf")
    return ({"total_steps": int(steps or 0)} if is_known else {}) | dict(settings)


def put_inside(outer: Any, optimizer: Optimizer) -> None:
    """Replace the optimizer in Accelerate's wrapper. Unpickling does all that it takes, also for a GradScaler."""
    outer.__setstate__({"optimizer": optimizer})


def copies_in(callbacks: Iterable[object]) -> list[nn.Module]:
    """Return the models that Lightning's callbacks keep, as EMA and SWA do."""
    modules = (each for callback in callbacks for each in vars(callback).values() if isinstance(each, nn.Module))
    return [each for each in modules if any(True for _ in each.parameters())]


def trained_by(optimizer: Optimizer, modules: Iterable[nn.Module]) -> nn.Module | None:
    """Return those of the modules that the optimizer trains, as one model. Return None if it trains others too."""
    parameters = {each for group in optimizer.param_groups for each in group["params"]}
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
            if call and not optimizer._stepper.is_closed:
                optimizer._stepper.watch.meet(call)
            stack.enter_context(optimizer._averaged(*copies if number == 0 else (), only_reads=bool(call)))
        return stack.pop_all()
