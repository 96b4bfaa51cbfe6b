"""Learns from the losses of a script's own passes how its batches can be cut."""

from typing import Any

import torch
from torch import Tensor

from distsgd.own_loop.split.loss_graph import JOINT, by_its_graph, class_weights_of
from distsgd.own_loop.split.losses import labels_of
from distsgd.own_loop.split.terms import Cutting, Loss

MOST_LOOKS = 8


class Looks:
    """What the passes so far have shown. Class weights need two, because a script may compute them from its batch."""

    def __init__(self) -> None:
        self.cutting = Cutting()
        self._count = 0
        self._seen: Tensor | None = None  # the class weights of the last pass
        self._first: tuple[Tensor, Tensor] | None = None  # class weights, and the sorted labels of their batch

    def look_at(self, loss: Tensor, batch: Any, samples: int, may_differentiate: bool) -> None:
        if self.cutting.loss != Loss.UNKNOWN or samples < 2:
            return
        found = by_its_graph(loss, batch, samples, may_differentiate)
        weights = class_weights_of(loss)
        self._count += 1
        if not found.has_class_weights or weights is None:
            self.cutting = found
            return
        labels = labels_of(batch, found).flatten().sort().values
        if self._first is None:
            self._first = weights.clone(), labels
        if not torch.equal(weights, self._first[0]) or self._count > MOST_LOOKS:
            self.cutting = JOINT
        elif not torch.equal(labels, self._first[1]) or weights is self._seen:
            self.cutting = found
        self._seen = weights
