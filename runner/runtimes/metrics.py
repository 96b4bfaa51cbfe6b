"""What a worker notes for the next evaluation: the values that its method records, and the norm of its gradient."""

from collections.abc import Callable, Iterable, Mapping
from numbers import Real
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.compression.scattered import Scattered
from distsgd.core.member import Member
from distsgd.core.stand_in import StandIn
from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.own_values import check_name

Values = Mapping[str, float | Tensor]  # a tensor stays on its device until an evaluation reads it
GRADIENT_NORM = "batch_gradient_norm"


def checked(values: Mapping[str, Any]) -> Values:
    """Return copies of the arguments of `Worker.record`. A timing-only run has no numbers."""
    return {name: _number(name, value) for name, value in values.items() if not isinstance(value, StandIn)}


def _number(name: str, value: Any) -> float | Tensor:
    check_name(name)
    if isinstance(value, Real):
        return float(value)
    if isinstance(value, Tensor) and value.numel() == 1 and not value.is_complex():
        return value.detach().reshape(()).clone()
    what = f"a {value.dtype} tensor of shape {[*value.shape]}" if isinstance(value, Tensor) else repr(value)
    raise RunFailedError(f"worker.record({name}=...) takes one real number, such as x.norm(), but got {what}")


def norm_of(x: Tensor) -> Tensor:
    """Return the norm of a vector, or of each row of a matrix."""
    norm: Tensor = torch.linalg.vector_norm(x, dim=-1)
    return norm


class WithMetrics(Member):
    """A worker that is evaluated. `recorded` is replaced and never changed, so a snapshot needs no copy."""

    recorded: Values = {}  # noqa: RUF012  it is never changed
    is_measured: Callable[[int], bool] | None = None  # whether an evaluation may show the gradient of a step

    def record(self, **values: float | Tensor) -> None:
        self.recorded = {**self.recorded, **checked(values)}

    def skip(self) -> None:
        super().skip()
        if self.is_measured is not None and self.is_measured(self.step):  # the norm that it has would be an old one
            self.recorded = {name: value for name, value in self.recorded.items() if name != GRADIENT_NORM}

    def measure(self, g: Tensor | Scattered | Iterable[Tensor]) -> None:
        """Note the norm of a gradient, which may come in parts."""
        if self.is_measured is not None and self.is_measured(self.step):
            if not isinstance(g, Tensor):
                g = torch.stack([*map(torch.linalg.vector_norm, g.tensors if isinstance(g, Scattered) else g)])
            self.recorded = {**self.recorded, GRADIENT_NORM: norm_of(g)}
