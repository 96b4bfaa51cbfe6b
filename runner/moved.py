"""Keeps the released name of a module that has moved. Both names give the same module."""

import sys
from importlib import import_module


def forward(old: str, new: str, **renamed: str) -> None:
    """Call this from the module `old`. `renamed` maps released names in it to today's."""
    sys.modules[old] = module = import_module(new)
    vars(module).update({name: getattr(module, now) for name, now in renamed.items()})
