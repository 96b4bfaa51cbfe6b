"""Helps with scripts that have several optimizers, each for a part of the model, such as a GAN."""

from collections.abc import Iterable
from contextlib import ExitStack

from torch import nn
from torch.optim import Optimizer

from distsgd.own_loop.optimizer import DistributedOptimizer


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
