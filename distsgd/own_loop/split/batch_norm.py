"""Tells whether a model's BatchNorm layers depend on the batch. They never exchange anything between machines."""

from collections.abc import Iterable
from typing import Any

from torch import jit, nn
from torch.nn.modules.batchnorm import _BatchNorm

from distsgd.core.torch_shortcuts import version

LEAST_SAMPLES = 8  # in a part of a batch. With fewer, the error rises clearly (Wu and He, Group Normalization, 2018)


class BatchNorms:
    """A model's BatchNorm layers. A frozen one uses its running statistics, so it treats each sample by itself."""

    def __init__(self, model: nn.Module, others: Iterable[nn.Module] = ()) -> None:
        self._layers = _layers_of(model)
        outside = {each for other in others for each in _layers_of(other)} - {*self._layers}
        outside = {each for each in outside if hasattr(each, "num_batches_tracked")}
        self._outside = {each: version(each.num_batches_tracked) for each in outside}  # they count only if they run
        self._were_live: bool | None = None

    @property
    def are_live(self) -> bool:
        """Whether any has used the batch's statistics in the last pass. Between steps, the script may evaluate."""
        return self._are_live_now() if self._were_live is None else self._were_live

    def note_pass(self) -> None:
        before = self._outside
        self._outside = {each: version(each.num_batches_tracked) for each in before}
        has_run = any(each.training and self._outside[each] != before[each] for each in before)
        self._were_live = has_run or self._are_live_now()

    def _are_live_now(self) -> bool:
        return any(each.training or getattr(each, "running_mean", 0) is None for each in self._layers)


def _layers_of(model: nn.Module) -> list[Any]:
    """A scripted module only keeps the name of its class."""
    scripted = [each for each in model.modules() if isinstance(each, jit.ScriptModule)]
    named = [each for each in scripted if getattr(each, "original_name", "").startswith("BatchNorm")]
    return named + [each for each in model.modules() if isinstance(each, _BatchNorm)]
