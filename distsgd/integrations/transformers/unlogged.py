"""Carries a trainer's losses since its last log over a restart, so that the next log has their true mean."""

from typing import Any

from torch import Tensor


class Unlogged:
    """The sum of those losses, and the step of that log. The trainer forgets both when it enters its loop again."""

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        self.is_forgotten = False
        self._sum: Tensor | float = 0.0
        self._since: int | None = None

    def restore(self, losses: Tensor) -> None:
        """Call this before the trainer may log."""
        if self.is_forgotten and self._since is not None:
            losses += float(self._sum)
            self.trainer._total_loss_scalar -= float(self._sum)  # its `train_loss` covers only the later steps
            self.trainer._globalstep_last_logged = self._since
        self.is_forgotten = False

    def note(self, losses: Tensor) -> None:
        """Call this afterwards."""
        self._sum = losses.detach().clone()
        self._since = self.trainer._globalstep_last_logged

    def state(self) -> list[Any]:
        return [float(self._sum), self._since]

    def load(self, state: list[Any]) -> None:
        self._sum, self._since = state
