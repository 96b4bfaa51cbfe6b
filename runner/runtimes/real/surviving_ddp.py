"""Takes the place of torch's DDP in a run that may lose workers."""

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from torch import Tensor

from distsgd.core.elastic.buckets import SurvivingBuckets


class SurvivingDDP:
    """Feeds the buckets during the backward pass. Call `buckets.end()` after it."""

    def __init__(self, forward: Callable[..., Tensor], buckets: SurvivingBuckets) -> None:
        self.forward, self.buckets, self.require_backward_grad_sync = forward, buckets, True
        this = weakref.proxy(self)  # the hooks go when it is dropped, as DDP's do
        for parameter in buckets.parameters:
            weakref.finalize(self, parameter.register_post_accumulate_grad_hook(lambda p: this.add(p)).remove)

    def __call__(self, inputs: Tensor, **options: Tensor) -> Tensor:
        self.buckets.begin()
        return self.forward(inputs, **options)

    def add(self, parameter: Tensor) -> None:
        if self.require_backward_grad_sync:
            self.buckets.add(parameter)

    @contextmanager
    def no_sync(self) -> Iterator[None]:
        self.require_backward_grad_sync = False
        yield
        self.require_backward_grad_sync = True
