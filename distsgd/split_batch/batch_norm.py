"""Tells whether a model's BatchNorm layers depend on the batch. They never exchange anything between machines."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from torch import Tensor, jit, nn
from torch.nn.modules.batchnorm import _BatchNorm

from distsgd.core.torch_shortcuts import version

LEAST_SAMPLES = 16  # in a part of a batch. With 8, ResNet-50 loses over a point (Wu and He, Group Normalization, 2018)


class BatchNorms:
    """A model's BatchNorm layers. A frozen one uses its running statistics, so it treats each sample by itself."""

    def __init__(self, model: nn.Module, others: Iterable[nn.Module] = ()) -> None:
        self._layers = {*_layers_of(model)}
        self._model = model
        self._all = found = self._layers.union(*map(_layers_of, others))
        counted = [each for each in found if getattr(each, "num_batches_tracked", None) is not None]
        self._unused = {each: _Count.of(each) for each in counted}
        self._used = self._layers - self._unused.keys()  # as far as one can tell
        self._were_live: bool | None = None

    @property
    def are_live(self) -> bool:
        """Whether any has used the batch's statistics in the last pass. Between steps, the script may evaluate."""
        return any(map(_is_live, self._layers)) if self._were_live is None else self._were_live

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """They stay so if the script calls `train()`."""
        modes = {each: each.training for each in self._all}
        for each in modes:
            each.training = False
            vars(each)["train"] = lambda mode=True, layer=each: layer
        yield
        for each, mode in modes.items():
            del vars(each)["train"]
            each.training = mode

    def other_buffers(self) -> Iterator[tuple[str, Tensor]]:
        """Yield those of the model's other layers, with their names."""
        for prefix, module in self._model.named_modules():
            if module not in self._layers:
                yield from module.named_buffers(prefix, recurse=False)

    def note_pass(self) -> None:
        for layer, before in [*self._unused.items()]:
            if version(layer.num_batches_tracked) == before.version:
                continue
            self._unused[layer] = now = _Count.of(layer)
            if now.batches != before.batches:
                self._used.add(layer)
                del self._unused[layer]
        self._were_live = any(map(_is_live, self._used))


class _Count(NamedTuple):
    """The batches that a layer has normalized. Reading them waits for a GPU, so the version is compared first."""

    batches: int
    version: object

    @classmethod
    def of(cls, layer: Any) -> "_Count":
        return cls(int(layer.num_batches_tracked), version(layer.num_batches_tracked))


def _is_live(layer: Any) -> bool:
    return layer.training or getattr(layer, "running_mean", 0) is None


def _layers_of(model: nn.Module) -> list[Any]:
    """A scripted module only keeps the name of its class."""
    scripted = [each for each in model.modules() if isinstance(each, jit.ScriptModule)]
    named = [each for each in scripted if getattr(each, "original_name", "").startswith("BatchNorm")]
    return named + [each for each in model.modules() if isinstance(each, _BatchNorm)]
