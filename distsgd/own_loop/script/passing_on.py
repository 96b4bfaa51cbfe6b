"""Lets `DistributedOptimizer` stand in for the optimizers inside it."""

from collections.abc import Iterator, MutableMapping, Sequence
from typing import Any

from torch import Tensor
from torch.optim import Optimizer

from distsgd.errors import LoopError

OURS = ("optimizer", "optimizers", "found_inf", "grad_scale")  # frameworks and GradScaler look for these on the wrapper


def owners(optimizers: Sequence[Optimizer], name: str) -> list[Optimizer]:
    is_public = not name.startswith("_") and name not in OURS
    return [each for each in optimizers if is_public and hasattr(each, name)]


def attribute(optimizers: Sequence[Optimizer], name: str) -> Any:
    """Return an attribute of the inner optimizers. A method, such as `train`, is called on all that have it."""
    if not (found := [getattr(each, name) for each in owners(optimizers, name)]):
        raise AttributeError(f"'DistributedOptimizer' object has no attribute {name!r}")
    if not callable(found[0]):
        return found[0]
    if "step" in name.split("_") and not name.startswith("get_"):

        def refuse(*_: Any, **__: Any) -> None:
            raise LoopError(f"{name}() would change the weights without the method; call step(closure) instead")

        return refuse
    return found[0] if len(found) == 1 else lambda *given, **named: [each(*given, **named) for each in found][-1]


class JoinedState(MutableMapping[Tensor, Any]):
    """The `state` of several optimizers. Changes go to the one that has the parameter."""

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self.optimizers = optimizers

    def _state_of(self, key: Tensor) -> MutableMapping[Tensor, Any]:
        for each in self.optimizers:
            if key in each.state or any(
                key is parameter for group in each.param_groups for parameter in group["params"]
            ):
                return each.state
        raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return any(key in each.state for each in self.optimizers)

    def __getitem__(self, key: Tensor) -> Any:
        return self._state_of(key)[key]

    def __setitem__(self, key: Tensor, value: Any) -> None:
        self._state_of(key)[key] = value

    def __delitem__(self, key: Tensor) -> None:
        del self._state_of(key)[key]

    def __iter__(self) -> Iterator[Tensor]:
        return (key for each in self.optimizers for key in each.state)

    def __len__(self) -> int:
        return sum(len(each.state) for each in self.optimizers)
