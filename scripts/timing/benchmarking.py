"""Describe the machine on which a benchmark runs."""

import os

import torch


def machine() -> str:
    """Describe this machine. Call this before the measurements raise its load."""
    return f"{os.cpu_count()} cores, torch {torch.__version__}, load average at the start {os.getloadavg()[0]:.1f}"
