"""Any method under Lightning's `Trainer`. Only `strategy` imports `lightning`; the rest fits `pytorch_lightning`."""

lazy from distsgd.integrations.lightning.strategy import DistributedStrategy

__all__ = ["DistributedStrategy"]
