"""Learning-rate schedules. Each maps a step to the factor by which the learning rate is multiplied.

The factor depends only on the step, so a resumed run needs no history, and a step costs one function call.
`_target_` may also name a class of `torch.optim.lr_scheduler`, which is then stepped once per iteration.
"""

import bisect
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from distsgd.core.conf.build import build, parameters_of
from distsgd.errors import require


@dataclass
class Span:
    """What a schedule needs to know about the run."""

    epochs: float
    iterations_per_epoch: int
    reference_factor: float  # reference_lr / lr: where the papers' warm-up starts
    round_steps: int = 1  # the steps that a round counts as


@dataclass
class Constant:
    """A constant learning rate after an optional linear warm-up that starts at `start_factor`."""

    span: Span
    warmup_epochs: float = 0
    start_factor: float | None = None
    warmup_steps: int | None = None
    warmup_rounds: int | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        if self.warmup_rounds is not None:
            require(self.warmup_rounds >= 0, "schedule.warmup_rounds", self.warmup_rounds, "must be 0 or more")
            self.warmup_steps = self.warmup_rounds * self.span.round_steps
        if self.warmup_steps is not None:
            require(self.warmup_steps >= 0, "schedule.warmup_steps", self.warmup_steps, "must be 0 or more")
            self.warmup_epochs = self.warmup_steps / self.span.iterations_per_epoch
        require(self.warmup_epochs >= 0, "schedule.warmup_epochs", self.warmup_epochs, "must be 0 or more")
        if self.start_factor is None:
            self.start_factor = min(1.0, self.span.reference_factor)
        require(0 <= self.start_factor <= 1, "schedule.start_factor", self.start_factor, "must be between 0 and 1")

    def __call__(self, step: int) -> float:
        epoch = step / self.span.iterations_per_epoch
        if epoch < self.warmup_epochs:
            start = self.start_factor or 0.0
            return (start + (1 - start) * epoch / self.warmup_epochs) * self.decay(0.0)
        return self.decay(epoch)

    def decay(self, epoch: float) -> float:
        """Return the factor after the warm-up."""
        return 1.0


@dataclass
class Steps(Constant):
    """Linear warm-up, then a factor of gamma at each milestone epoch (Goyal et al. 2017 and the SGP paper)."""

    milestones: tuple[float, ...] = (30, 60, 80)
    gamma: float = 0.1
    milestone_rounds: list[int] | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        super().__post_init__()
        if (rounds := self.milestone_rounds) is not None:
            ascend = [0, *rounds] == sorted([0, *rounds])
            require(ascend, "schedule.milestone_rounds", [*rounds], "must be rounds in increasing order")
            self.milestones = tuple(each * self.span.round_steps / self.span.iterations_per_epoch for each in rounds)
        self.milestones = tuple(self.milestones)
        ascend = [0, *self.milestones] == sorted([0, *self.milestones])
        require(ascend, "schedule.milestones", list(self.milestones), "must be epochs in increasing order")
        require(self.gamma > 0, "schedule.gamma", self.gamma, "must be positive")

    def decay(self, epoch: float) -> float:
        return self.gamma ** bisect.bisect_right(self.milestones, epoch)


@dataclass
class Cosine(Constant):
    """Linear warm-up, then half a cosine from 1 down to `final_factor` at the last epoch (Loshchilov & Hutter 2017)."""

    final_factor: float = 0.0

    def __post_init__(self) -> None:
        super().__post_init__()
        require(0 <= self.final_factor <= 1, "schedule.final_factor", self.final_factor, "must be between 0 and 1")

    def decay(self, epoch: float) -> float:
        length = max(self.span.epochs - self.warmup_epochs, 1e-12)
        progress = min(max(epoch - self.warmup_epochs, 0.0) / length, 1.0)
        return self.final_factor + (1 - self.final_factor) * (1 + math.cos(math.pi * progress)) / 2


@dataclass
class Exponential(Constant):
    """Linear warm-up, then a factor of gamma after each round. Without rounds, that is after each step."""

    gamma: float = 0.998

    def __post_init__(self) -> None:
        super().__post_init__()
        require(0 < self.gamma <= 1, "schedule.gamma", self.gamma, "must be above 0, and at most 1")

    def decay(self, epoch: float) -> float:
        steps = round((epoch - self.warmup_epochs) * self.span.iterations_per_epoch)
        return self.gamma ** (max(0, steps) // self.span.round_steps)


class Factors:
    """Sets an optimizer's learning rates to their initial values times factor(step), like a lighter `LambdaLR`."""

    def __init__(self, optimizer: Any, factor: Callable[[int], float]) -> None:
        self.optimizer, self.factor = optimizer, factor
        self.initial = [group["lr"] for group in optimizer.param_groups]
        self._go_to(0)

    def _go_to(self, step: int) -> None:
        self.steps, factor = step, self.factor(step)
        for group, lr in zip(self.optimizer.param_groups, self.initial, strict=True):
            group["lr"] = lr * factor

    def step(self) -> None:
        self._go_to(self.steps + 1)

    def state_dict(self) -> dict[str, int]:
        return {"steps": self.steps}

    def load_state_dict(self, saved: dict[str, int]) -> None:
        self._go_to(saved["steps"])


def scheduler(node: dict[str, Any], optimizer: Any, span: Span) -> Any:
    """Build the scheduler that the `schedule` group describes. Step it once per iteration."""
    if not str(node.get("_target_")).startswith("torch."):
        return Factors(optimizer, build(node, "schedule", span))
    built = build(node, "schedule", optimizer)
    needs_more = any(p.default is p.empty for p in parameters_of(built.step).values())
    require(not needs_more, "schedule._target_", node["_target_"], "must depend on the step alone", "choose another")
    return built
