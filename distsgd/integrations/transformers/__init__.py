"""Any method under Hugging Face's `Trainer`, or one of its subclasses."""

from distsgd.integrations.transformers.distribution import Distribution, distribute, is_distributed

__all__ = ["Distribution", "distribute", "is_distributed"]
