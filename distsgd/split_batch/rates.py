"""Gives the added machines the learning rates of the first, whose script alone decides on them."""

import zlib

from torch import Tensor

from distsgd.own_loop.ranks.together import say
from distsgd.own_loop.stepper import Stepper
from distsgd.split_batch import messages
from distsgd.split_batch.polling import poll


class Rates:
    """The rates of one machine's parameter groups."""

    def __init__(self, stepper: Stepper) -> None:
        self.stepper = stepper
        self.is_explained = False  # a difference

    def checksum(self) -> int:
        return zlib.crc32(repr(self.own()).encode())

    def take_first(self, first: int) -> None:
        """All members call this together."""
        own = self.own()
        self.take(poll(self.stepper, own).get(first, own))

    def take(self, rates: list[float]) -> None:
        own = self.own()
        for group, before, rate in zip(self.stepper.inner.groups, own, rates, strict=True):
            if rate != before:
                group["lr"] = group["lr"].fill_(rate) if isinstance(group["lr"], Tensor) else rate
        if rates != own and not self.is_explained:
            self.is_explained = True
            say(self.stepper, messages.FIRST_RATE)

    def own(self) -> list[float]:
        return [float(group.get("lr") or 0.0) for group in self.stepper.inner.groups]
