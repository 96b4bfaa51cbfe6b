"""Finds out whether a batch can be cut without changing its gradient."""
