"""Tells whether a model's BatchNorm layers depend on the batch. They never exchange anything between machines."""

from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

LEAST_SAMPLES = 8  # in a part of a batch. With fewer, the error rises clearly (Wu and He, Group Normalization, 2018)


class BatchNorms:
    """A model's BatchNorm layers. A frozen one uses its running statistics, so it treats each sample by itself."""

    def __init__(self, model: nn.Module) -> None:
        self._layers = [each for each in model.modules() if isinstance(each, _BatchNorm)]
        self._were_live: bool | None = None

    @property
    def are_live(self) -> bool:
        """Whether any has used the batch's statistics in the last pass. Between steps, the script may evaluate."""
        return self._are_live_now() if self._were_live is None else self._were_live

    def note_pass(self) -> None:
        self._were_live = self._are_live_now()

    def _are_live_now(self) -> bool:
        return any(each.training or each.running_mean is None for each in self._layers)
