"""Spares a returning machine the computing, while its script replays the steps that it has missed."""

from collections.abc import Callable, Collection
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from distsgd.integrations.pytorch.loops import Loop

MOST_OUTPUTS = 4


class Shortcuts:
    """The outputs and gradients that such a script gets. Its `loop` tells what it needs."""

    def __init__(self, parameters: Collection[Tensor], loop: Loop) -> None:
        self.parameters = parameters
        self.reads_gradients = "grad" in loop.names
        self.needs_graph = loop.needs_graph
        self._outputs: dict[str, Any] = {}  # by the shapes of the inputs

    def forward(self, forward: Callable[[], Any], inputs: object) -> Any:
        if self.needs_graph:
            return forward()
        key = repr([each.shape for each in tree_leaves(inputs) if isinstance(each, Tensor)])
        if key not in self._outputs:
            if len(self._outputs) == MOST_OUTPUTS:
                self._outputs.popitem()
            self._outputs[key] = tree_map_only(Tensor, _without_graph, forward())
        return tree_map_only(Tensor, Tensor.clone, self._outputs[key])

    def backward(self, backward: Callable[[], None]) -> None:
        if self.needs_graph:
            backward()
        for each in self.parameters if self.reads_gradients else ():
            if each.requires_grad and each.grad is None:
                each.grad = torch.zeros_like(each)

    def forget(self) -> None:
        self._outputs.clear()


def _without_graph(tensor: Tensor) -> Tensor:
    return tensor.detach().clone().requires_grad_(tensor.requires_grad)
