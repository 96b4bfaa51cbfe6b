"""Decides when the buffers of a DDP wrapper that is switched off are broadcast, and which.

DDP broadcasts them in each forward pass that follows one whose gradients it averages. We do the same, with one
exception. A script may evaluate on one rank only, and a broadcast there would wait forever. So a forward pass outside
of training, and a cache, count only once the ranks' buffers have been seen to differ.
"""

from collections.abc import Callable

from torch import Tensor, nn

from distsgd.own_loop.ranks.layout import Layout
from distsgd.own_loop.script.fingerprints import fingerprint

Place = tuple[nn.Module, str]


class SharedBuffers:
    """`find` returns all that the wrappers would broadcast."""

    def __init__(self, find: Callable[[], list[Place]]) -> None:
        self._find = find
        self._places: list[Place] | None = None
        self.differ = self.are_due = False

    @property
    def tensors(self) -> list[Tensor]:
        if self._places is None:
            self._places = [place for place in self._find() if place[1] not in place[0]._non_persistent_buffers_set]
        return [each for place in self._places if (each := getattr(*place)) is not None]

    def forget(self) -> None:
        self._places = None

    def is_sent_before_forward(self, has_grad: bool, is_training: bool, is_synced: bool) -> bool:
        counts = self.differ or (has_grad and is_training)
        is_sent = self.are_due and counts
        self.are_due = (has_grad and is_synced) or (self.are_due and not counts)
        return is_sent

    def compare(self, layout: Layout) -> None:
        """Find out whether the ranks' buffers differ. All processes must call this."""
        if places := self._find():
            own = [(each.shape, fingerprint(each.detach())) for each in (getattr(*place) for place in places)]
            of_all = layout.gather(own)
            fits = [len({row[index][0] for row in of_all}) == 1 for index in range(min(map(len, of_all)))]
            fitting = [index for index, fit in enumerate(fits) if fit]
            self.differ |= any(len({row[index] for row in of_all}) > 1 for index in fitting)
            if self.differ:
                self._places = [places[index] for index in fitting]
