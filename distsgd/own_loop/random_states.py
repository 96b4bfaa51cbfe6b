"""Reads and sets the global random generators of Python, numpy and torch."""

import random
from typing import Any

import numpy as np
import torch


def read(device: torch.device) -> dict[str, Any]:
    """Return their states, in a form that `torch.load(weights_only=True)` accepts."""
    kind, keys, *rest = np.random.get_state()
    states = {
        "python": random.getstate(),
        "numpy": (kind, np.array(keys).tolist(), *rest),
        "cpu": torch.get_rng_state(),
    }
    return states | ({"cuda": torch.cuda.get_rng_state(device)} if device.type == "cuda" else {})


def restore(states: dict[str, Any], device: torch.device) -> None:
    random.setstate(states["python"])
    np.random.set_state(states["numpy"])
    torch.set_rng_state(states["cpu"])
    if device.type == "cuda" and "cuda" in states:
        torch.cuda.set_rng_state(states["cuda"], device)
