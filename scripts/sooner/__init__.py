"""The race of `distsgd start` against the fastest machine alone. Start reading at `__main__.py`."""
