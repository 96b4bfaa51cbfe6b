"""Stands between a script's DDP wrapper and its reducer, which Lightning and Accelerate also call directly."""

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from distsgd.errors import LoopError
from distsgd.own_loop.gradients.idle_buckets import IdleBuckets

AVERAGING = {"prepare_for_backward", "_delay_all_reduce"}
WITHOUT_BUCKETS = {"prepare_for_forward", "_rebuild_buckets", "_set_static_graph", "_pybind11_conduit_v1_"}
"""These do not touch the freed buckets. The last one lets torch's C++ functions take this object for the reducer."""
MISCOUNTED = (
    "this DDP wrapper has static_graph=True and was switched off in its first steps, so it cannot average gradients "
    "again; delete it, and wrap its module in a new DistributedDataParallel"
)


class GuardedReducer:
    """Keeps the reducer's buckets freed until it averages. `may_average` says whether it may; None: always."""

    def __init__(self, wrapper: Any, is_new: bool) -> None:
        self._reducer, self._wrapper = wrapper.reducer, weakref.ref(wrapper)
        self.may_average: Callable[[], bool] | None = None
        self.has_miscounted = False  # a static graph takes the gradients of all steps for those of its first
        self.buckets = IdleBuckets(wrapper, is_new)

    def __getattr__(self, name: str) -> Any:
        found = getattr(object.__getattribute__(self, "_reducer"), name)
        if name in AVERAGING:
            return partial(self._average, found)
        if name not in WITHOUT_BUCKETS:
            self.buckets.restore()
        return found

    def _average(self, call: Callable[..., None], *arguments: Any) -> None:
        if self.may_average is not None and not self.may_average():
            return
        if self.has_miscounted:
            raise LoopError(MISCOUNTED)
        self.buckets.restore()
        if self.may_average is None and (wrapper := self._wrapper()) is not None:
            wrapper.reducer = self._reducer
        call(*arguments)
