"""Any method under Lightning's `Trainer`. Only `strategy` imports `lightning`; the rest fits `pytorch_lightning`."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from distsgd.integrations.lightning.strategy import DistributedStrategy

__all__ = ["DistributedStrategy"]


def __getattr__(name: str) -> Any:
    if name not in (*__all__, "FOLDER", "KEY"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.strategy"), name)
