"""Keeps the released name of an attribute working."""

from operator import attrgetter
from typing import Any


def alias(name: str) -> Any:
    """Return a property that reads and writes the attribute `name`."""
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))
