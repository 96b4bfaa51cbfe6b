"""Gives each machine its own random numbers while it trains, and the same ones as the others while it does not.

To its script, each machine is rank 0, so all get the same seeds. Their noise and dropout must differ. But they must
agree on a random split, a new head or a noisy evaluation, although they have drawn different amounts before.
"""

import torch

from distsgd.core.seeds import stream_seed
from distsgd.own_loop import random_states
from distsgd.own_loop.fingerprints import checksum

MARK = 0x5D15 << 16  # plus the rank, in the upper half of a seed. Torch saves and restores its seed with its state


class Randomness:
    """The global generators of one process. Machine 0 trains with the script's own numbers."""

    def __init__(self, rank: int, device: torch.device) -> None:
        self.rank = rank
        self.device = device
        self._scripts_seed = torch.initial_seed()

    def separate(self, step: int) -> None:
        """Call this before each step, because a script may seed again, or load another machine's generators."""
        upper = torch.initial_seed() >> 32
        owner = upper - MARK if upper >> 16 == MARK >> 16 else 0
        if owner != self.rank:
            mixed = stream_seed(checksum(torch.get_rng_state()), "machine", self.rank, step) % 2**32
            random_states.seed((MARK + self.rank) << 32 | mixed, self.device)

    def unite(self, step: int) -> None:
        random_states.seed(stream_seed(self._scripts_seed, "all machines", step) % 2**32, self.device)
