"""Reads and sets the global random generators of Python, numpy and torch."""

import copy
import random
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from distsgd.algorithms.devices import is_accelerator
from distsgd.own_loop.script.fingerprints import checksum


def read(device: torch.device) -> dict[str, Any]:
    """Return their states, in a form that `torch.load(weights_only=True)` accepts."""
    kind, keys, *rest = np.random.get_state()
    states = {
        "python": random.getstate(),
        "numpy": (kind, np.array(keys).tolist(), *rest),
        "cpu": torch.get_rng_state(),
    }
    if is_accelerator(device):
        states[device.type] = torch.get_device_module(device).get_rng_state(device)
    return states


def comparable(device: torch.device) -> dict[str, Any]:
    """Return their states in a form that `==` accepts."""
    return {name: checksum(each) if torch.is_tensor(each) else each for name, each in read(device).items()}


def copied(states: Mapping[str, Any]) -> dict[str, Any]:
    """Return states that no longer lie in a message's buffer."""
    return copy.deepcopy({name: each.clone() if torch.is_tensor(each) else each for name, each in states.items()})


def restore(states: dict[str, Any], device: torch.device) -> None:
    random.setstate(states["python"])
    np.random.set_state(states["numpy"])
    torch.set_rng_state(states["cpu"])
    if is_accelerator(device) and device.type in states:
        torch.get_device_module(device).set_rng_state(states[device.type], device)


def seed(numbers: Mapping[str, int], device: torch.device) -> None:
    """The numbers have the keys that `read` returns."""
    random.seed(numbers["python"])
    np.random.seed(numbers["numpy"] % 2**32)
    torch.default_generator.manual_seed(numbers["cpu"])
    if is_accelerator(device):
        state = torch.Generator(device).manual_seed(numbers[device.type]).get_state()
        torch.get_device_module(device).set_rng_state(state, device)
