"""The closures that inner optimizers get when a script calls `step(closure)`."""

import itertools
from collections.abc import Callable
from typing import Any

import torch
from torch.optim import Optimizer

from distsgd.core.torch_shortcuts import version
from distsgd.errors import LoopError


class Closure:
    """The script's closure. It keeps the script's autocast, and its first result."""

    def __init__(self, function: Callable[[], Any], device: torch.device, after: Callable[[], object]) -> None:
        kind = device.type
        self._function, self._after = function, after
        self._autocast = kind, torch.get_autocast_dtype(kind), torch.is_autocast_enabled(kind)
        self.results: list[Any] = []

    def run(self) -> None:
        """Take the step's gradient, before any optimizer sees the closure."""
        with torch.enable_grad():
            self.results.append(self._function())

    def again(self) -> Any:
        """Take another gradient, for an optimizer that needs several."""
        with torch.autocast(*self._autocast):
            self.run()
        self._after()
        return self.results[-1]

    @property
    def result(self) -> Any:
        return self.results[0] if self.results else None

    def replay_for(self, optimizer: Optimizer) -> Callable[[], Any]:
        """Return a closure that has already run, for an optimizer that insists on one or reads the loss."""
        first, calls = optimizer.param_groups[0]["params"][:1], itertools.count()

        def look() -> list[tuple[int, bool]]:
            return [(version(each), each.grad is None) for each in first]

        def loss(before: object = look()) -> Any:
            if next(calls) or look() != before:
                raise LoopError(
                    f"{type(optimizer).__name__} asks for a second gradient, which could not be found out beforehand; "
                    "compute both gradients in your loop, and give DistributedOptimizer the optimizer inside it"
                )
            return self.result

        return loss
