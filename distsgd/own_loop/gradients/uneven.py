"""Makes DDP's `join()` work for a wrapper that is switched off.

In `with ddp.join():`, a rank that has run out of data waits at the end of the block. The others announce each thing
that needs all ranks, and it does the same without a gradient.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.algorithms import join
from torch.distributed.algorithms.join import Join, JoinHook

from distsgd.errors import require


def not_joining() -> Any:
    return join._JoinConfig.construct_disabled_join_config()


class Event(IntEnum):
    BUFFERS = 0  # their broadcast
    GRADIENTS = 1  # their mean
    STEP = 2
    END = 3  # all ranks have run out of data. This is not announced


class Shadow(JoinHook):
    """`users` are the `Wrappers` of the optimizers around the wrapper's parameters, now and later."""

    def __init__(
        self, wrapper: Callable[[], Any], users: Sequence[Any], divide_by_initial_world_size: bool = True, **_: Any
    ) -> None:
        problem = "a worker without data counts in every mean"
        require(divide_by_initial_world_size, "divide_by_initial_world_size", False, problem, "leave it out")
        problem = "join() works with only one DistributedOptimizer around the wrapper's parameters"
        require(len(users) <= 1, "optimizer", ..., problem, "pass all your optimizers to one, as a list")
        self.wrapper, self.users = wrapper, users
        self._is_in_step = False  # `main_hook` is running on the other ranks
        self._source: int | None = None  # set while this rank follows the others

    @property
    def is_enabled(self) -> bool:
        return self.wrapper() is not None and self.wrapper()._join_config.enable

    def announce(self, event: Event) -> int:
        if self._source is not None:
            return self._source
        if not self._is_in_step and (work := Join.notify_join_context(self.wrapper())):
            work.wait()
        self._is_in_step = event != Event.STEP
        return self._largest([event, dist.get_rank()])[1]

    def main_hook(self) -> None:
        """Follow the other ranks through one step."""
        event = None
        while event != Event.STEP:
            event, self._source = self._largest([-1, -1])
            try:
                self.users[0].shadow(Event(event), self._source)
            finally:
                self._source = None

    def post_hook(self, is_last_joiner: bool) -> None:
        [last] = self._largest([dist.get_rank() if is_last_joiner else -1])
        for user in self.users:
            user.shadow(Event.END, last)

    def _largest(self, numbers: list[int]) -> list[int]:
        wrapper = self.wrapper()
        row = torch.tensor(numbers, device=wrapper.join_device)
        dist.all_reduce(row, dist.ReduceOp.MAX, wrapper.join_process_group)
        return row.tolist()
