"""Counting the memory of a process and of a worker."""
