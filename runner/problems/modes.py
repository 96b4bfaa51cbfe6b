"""Which layers of a model are in training mode while it trains.

A part that was built in `eval()` inside a training model stays so, as the backbone of a linear probe must. A model that
is wholly in `eval()` trains all its layers. So does a trained part from transformers, which loads all models that way.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from torch import nn

from distsgd.runner.problems import hugging_face


class _StaysInEval:
    """The `train` of a layer that was built in `eval()`."""

    def __init__(self, layer: nn.Module) -> None:
        self.layer, self.has_training_parts = layer, any(each.training for each in layer.modules())

    def __call__(self, mode: bool = True) -> nn.Module:
        type(self.layer).train(self.layer, mode and self.has_training_parts)
        self.layer.training = False
        return self.layer


def begin_training(model: nn.Module) -> None:
    """Make the `train()` of a new model leave out the parts that stay in `eval()`, and call it if any part trains."""
    if not any(layer.training for layer in model.modules()):
        return
    for part in filter(hugging_face.is_model, model.modules()):
        is_as_loaded = not any(layer.training for layer in part.modules())
        if is_as_loaded and any(each.requires_grad for each in part.parameters()):
            part.train()
    _, *layers = model.modules()
    for layer in layers:
        if not layer.training:
            vars(layer)["train"] = _StaysInEval(layer)
    model.train()


@contextmanager
def evaluating(model: nn.Module) -> Iterator[None]:
    """Put a model into `eval()`, and give each layer its mode back afterwards."""
    before = {layer: layer.training for layer in model.modules()}
    model.eval()
    try:
        yield
    finally:
        for layer, is_training in before.items():
            layer.training = is_training


def what_matters(model: nn.Module, output: Callable[[], object]) -> tuple[bool, bool]:
    """Return whether `output` depends on the modes that the model's own `train()` sets, and on those as built.

    The model forgets the latter.
    """
    model.train()
    if not (resting := [layer for layer in model.modules() if not layer.training]):
        return False, False
    expected = output()
    for layer in resting:
        if isinstance(vars(layer).get("train"), _StaysInEval):
            del vars(layer)["train"]
        else:
            layer.training = True
    as_built = output()
    model.train()
    return as_built != expected, output() != expected
