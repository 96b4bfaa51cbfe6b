"""Learns from the losses of a script's own passes how its batches can be cut, and notices if that changes."""

from typing import Any

import torch
from torch import Tensor

from distsgd.split_batch.cutting import loss_graph
from distsgd.split_batch.cutting.loss_graph import JOINT
from distsgd.split_batch.options import Cutting, Loss

MOST_LOOKS = 4


class Looks:
    """What the passes so far have shown. Weights need several, because a script may compute them from its batch."""

    def __init__(self) -> None:
        self.cutting = Cutting()
        self.forms: set[object] = set()  # of the losses that were examined
        self._count = 0
        self._last: tuple[list[Tensor], list[Tensor], list[Tensor]] | None = None

    def look_at(self, loss: Tensor, batch: Any, samples: int, may_differentiate: bool) -> None:
        if self.cutting.loss != Loss.UNKNOWN or samples < 2:
            return
        found = loss_graph.by_its_graph(loss, batch, samples, may_differentiate)
        self.forms.add(loss_graph.form_of(loss))
        self._count += 1
        are_fixed = self._are_weights_fixed(loss)
        if are_fixed and not loss_graph.looks_normalized(loss, samples):
            self.cutting = found
        elif are_fixed is False or found == JOINT or self._count == MOST_LOOKS:
            self.cutting = JOINT

    def _are_weights_fixed(self, loss: Tensor) -> bool | None:
        """Return None while that is open. They must be the same tensors, or equal although the labels differ."""
        if not (weights := loss_graph.constants_of(loss)):
            return True
        labels = [each.flatten().sort().values for each in loss_graph.targets_of(loss)]
        last = self._last
        self._last = weights, [each.clone() for each in weights], labels
        if last is None:
            return None
        earlier, values, earlier_labels = last
        if not _are_equal(weights, values):
            return False
        are_same = all(one is other for one, other in zip(weights, earlier, strict=True))
        return True if are_same or not _are_equal(labels, earlier_labels) else None

    def still_fits(self, cutting: Cutting, loss: Tensor, batch: Any, samples: int, may_differentiate: bool) -> bool:
        """Examine a loss whose terms have changed, as after a warm-up."""
        if samples < 2 or not self.forms or (form := loss_graph.form_of(loss)) in self.forms:
            return True
        self.forms.add(form)
        found = loss_graph.by_its_graph(loss, batch, samples, may_differentiate)
        is_alike = (found.loss == Loss.SUM) == (cutting.loss == Loss.SUM)
        return found != JOINT and is_alike and found.has_class_weights == cutting.has_class_weights


def _are_equal(one: list[Tensor], other: list[Tensor]) -> bool:
    return len(one) == len(other) and all(map(torch.equal, one, other))
