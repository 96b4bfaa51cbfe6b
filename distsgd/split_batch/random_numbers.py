"""Keeps the script's random numbers as they would be on one machine, because they also shuffle its data.

A machine that shares a step with others puts them aside, and draws its dropout and noise from numbers of its own.
"""

from typing import Any

import torch

from distsgd.core.seeds import stream_seed
from distsgd.own_loop.script import random_states


class RandomNumbers:
    """The global generators of one process."""

    def __init__(self, machine: int, process: int, device: torch.device) -> None:
        self.machine = machine
        self.process = process
        self.device = device
        self._aside: dict[str, Any] | None = None

    def use_own(self, step: int) -> None:
        if self._aside is None:
            self._aside = random_states.read(self.device)
            seed = stream_seed(torch.initial_seed(), "machine", self.machine, self.process, step) % 2**63
            random_states.seed(dict.fromkeys(self._aside, seed), self.device)

    def use_common(self, step: int) -> None:
        """Draw the same numbers as this process's counterparts on the other machines."""
        self._aside = self._aside or random_states.read(self.device)
        seed = stream_seed(0, "all machines", self.process, step) % 2**63
        random_states.seed(dict.fromkeys(self._aside, seed), self.device)

    def use_scripts(self) -> None:
        if self._aside is not None:
            random_states.restore(self._aside, self.device)
            self._aside = None

    def state_dict(self) -> dict[str, Any]:
        return self._aside or random_states.read(self.device)

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """The state is that of a first process. The others may have seeds of their own."""
        self.use_scripts()
        if self.process == 0:
            random_states.restore(random_states.copied(state), self.device)
