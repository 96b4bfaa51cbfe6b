"""Reads small tensors from a device in blocks, so that the host need not wait for the device in each step."""

from collections.abc import Callable
from itertools import accumulate, pairwise

import torch
from torch import Tensor

Use = Callable[[list[float]], None]


class Readback:
    """A queue of tensors whose numbers are wanted later. Nobody may overwrite them until they are read."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Tensor | None, Use]] = []

    def later(self, x: Tensor | None, use: Use) -> None:
        """Let `read` call `use` with the numbers of x. Without an x, it only waits for the calls before it."""
        if x is None and not self.waiting:
            use([])
        else:
            self.waiting.append((x, use))

    def read(self) -> None:
        """Fetch all that is waiting, in one transfer."""
        waiting, self.waiting = self.waiting, []
        distinct = {id(x): x.reshape(-1) for x, _ in waiting if x is not None}
        parts = [*distinct.values()]
        flat = (torch.cat(parts) if parts[1:] else parts[0]).tolist() if parts else []
        cuts = pairwise(accumulate(map(len, parts), initial=0))
        numbers = {key: flat[start:end] for key, (start, end) in zip(distinct, cuts, strict=True)}
        for x, use in waiting:
            use([] if x is None else numbers[id(x)])
