"""Distributed SGD methods, one per file. They reach the outside world only through `algorithms.worker`."""
