"""The keys of `--set` that correct how a batch is split."""

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from distsgd.errors import require


class Settings(NamedTuple):
    """Fixed `quotas` by rank in place of the measured speeds, and whether batches may be `cut` whatever their loss."""

    quotas: Sequence[float] = ()
    cut: bool | None = None
    check: bool = True  # what the added machines compute

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> "Settings":
        quotas = given.get("quotas", [])
        are_numbers = isinstance(quotas, list) and all(isinstance(x, int | float) and 0 < x < math.inf for x in quotas)
        require(are_numbers, "quotas", quotas, "must be a positive number for each machine", "write 'quotas=[3,1]'")
        cut = given.get("cut")
        require(isinstance(cut, bool | None), "cut", cut, "must be true or false")
        check = given.get("check", True)
        require(isinstance(check, bool), "check", check, "must be true or false")
        return cls(quotas, cut, check)

    def quota_of(self, rank: int) -> float:
        """It is relative to the largest. Later machines get the last one."""
        return self.quotas[min(rank, len(self.quotas) - 1)] / max(self.quotas)
