"""Frees DDP's buckets until it averages a gradient. They are as large as the model, and DDP allocates them at once.

Torch has no public way, so the buckets stay if anything looks unfamiliar, or if torch is newer than we have tested.
"""

from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode

from distsgd.core import torch_shortcuts


class IdleBuckets:
    """Takes the memory away from the buckets' tensors, as FSDP2 does with its gathered layers.

    A DDP that has had a forward pass keeps them, because it could write to them in any backward pass.
    """

    def __init__(self, ddp: Any, is_new: bool) -> None:
        self._sizes: list[tuple[torch.UntypedStorage, int]] = []
        ask = getattr(ddp.reducer, "_get_zeros_like_grad_buckets", None)
        if not torch_shortcuts.IS_TESTED or ask is None or getattr(ddp, "_lazy_init_ran", not is_new):
            return
        if ddp.gradient_as_bucket_view and any(each.grad is not None for each in ddp.parameters()):
            return  # these gradients are in the buckets
        if any(getattr(each, "sparse", False) is True for each in ddp.modules()):
            return  # torch cannot list the bucket of a sparse gradient
        with _WithoutZeros():  # type: ignore[no-untyped-call]
            storages = [bucket.buffer().untyped_storage() for bucket in ask()]
        self._sizes = [(each, each.nbytes()) for each in storages if each.resizable()]
        for storage, _ in self._sizes:
            storage.resize_(0)

    def restore(self) -> None:
        """Allocate them again. Call this before DDP prepares for a backward pass."""
        for storage, nbytes in self._sizes:
            storage.resize_(nbytes)
        self._sizes = []


class _WithoutZeros(TorchDispatchMode):
    """DDP only hands out zeros in the shape of its buckets. In this mode, it hands out the buckets themselves."""

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), options: Any = None) -> Any:
        return arguments[0] if function is torch.ops.aten.zeros_like.default else function(*arguments, **options or {})
