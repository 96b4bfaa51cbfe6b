"""Gives each machine its own random numbers while it trains, and the same ones as the others while it does not.

To its script, each machine is rank 0, so all get the same seeds. Their noise and dropout must differ. But they must
agree on a random split, a new head or a noisy evaluation, although they have drawn different amounts before.
"""

import random
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.seeds import stream_seed
from distsgd.own_loop.script import random_states
from distsgd.own_loop.script.fingerprints import checksum

MARK = 0x5D15 << 16  # plus the rank, in the upper half of a seed. Torch saves and restores its seed with its state


class Randomness:
    """The global generators of one process. Machine 0 trains with the script's own numbers."""

    def __init__(self, rank: int, device: torch.device, local: LocalGroup) -> None:
        self.rank = rank
        self.device = device
        self._scripts_seed = torch.initial_seed()
        own = random_states.comparable(device)
        first = local.of_first(own)
        self._offsets = {name: local.rank * (own[name] != first.get(name)) for name in own}

    def separate(self, step: int) -> None:
        """Call this before each step, because a script may seed again, or load another machine's generators."""
        upper = torch.initial_seed() >> 32
        owner = upper - MARK if upper >> 16 == MARK >> 16 else 0
        if owner != self.rank:
            mixed = stream_seed(checksum(torch.get_rng_state()), "machine", self.rank, step) % 2**31
            self._seed((MARK + self.rank) << 32 | mixed)

    def unite(self, step: int, of_first: Mapping[str, Any]) -> None:
        """Go on with the generators `of_first` machine's first process, as far as this one has had the same."""
        self._seed(stream_seed(self._scripts_seed, "all machines", step) % 2**31)
        same = {name: each for name, each in of_first.items() if self._offsets.get(name) == 0}
        random_states.restore(random_states.read(self.device) | same, self.device)

    def _seed(self, number: int) -> None:
        """A generator that the script has seeded by process stays apart from those of the machine's other processes."""
        random_states.seed({name: number + offset for name, offset in self._offsets.items()}, self.device)


def own_generators(variables: Mapping[str, object]) -> list[str]:
    """Name those that stay as the script has seeded them."""
    kinds = torch.Generator, random.Random, np.random.Generator, np.random.RandomState
    return [name for name, each in variables.items() if type(each) in kinds]
