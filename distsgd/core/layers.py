"""The parameter tensors of a model, and their places in a flat vector."""

from collections.abc import Iterable
from typing import NamedTuple

import torch

from distsgd.algorithms import worker


class Layer(NamedTuple):
    """One parameter tensor. A flat vector holds these one after the other."""

    name: str
    shape: torch.Size
    embeds: bool  # whether it is an embedding table

    @property
    def is_map(self) -> bool:
        """Whether it is the weight matrix of a linear map."""
        return len(self.shape) == 2 and not self.embeds

    @property
    def decays(self) -> bool:
        """Whether weight decay applies. Gains and biases have none."""
        return len(self.shape) > 1


def placed(layers: Iterable[Layer]) -> list[worker.Layer]:
    """Return the layers with their slices of the flat vector, as algorithms see them."""
    found, begin = [], 0
    for layer in layers:
        end = begin + layer.shape.numel()
        found.append(worker.Layer(layer.name, tuple(layer.shape), slice(begin, end)))
        begin = end
    return found
