"""Named random streams. Each is a pure function of (seed, purpose, keys), so resuming a run needs no stored state.

The purpose is a short phrase such as "permutation". The keys are numbers such as a worker, an epoch or a draw. Streams
with different names are independent.
"""

from __future__ import annotations

import contextlib
import math
import random
import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from distsgd.core.seeds import stream_seed

if TYPE_CHECKING:
    import torch
    from torch import Tensor

type Generators = tuple[Any, ...]
"""The states of the global generators of Python, NumPy and torch on the CPU. A checkpoint can hold them."""
_GLOBAL_GENERATOR = threading.RLock()  # all threads of a process share torch's generator


def generator(seed: int, purpose: str, *keys: int, device: str | torch.device = "cpu") -> torch.Generator:
    """Return a generator at the start of a stream. CPU and CUDA generators draw different numbers."""
    import torch

    return torch.Generator(device).manual_seed(stream_seed(seed, purpose, *keys))


@contextlib.contextmanager
def seeded_torch(seed: int, purpose: str, *keys: int, device: str | torch.device = "cpu") -> Iterator[None]:
    """Set torch's global generators to a stream, and restore them afterwards. Only one thread enters at a time."""
    import torch

    on_gpu = torch.device(device).type == "cuda"
    with _GLOBAL_GENERATOR, torch.random.fork_rng([device] if on_gpu else []):
        torch.default_generator.manual_seed(stream_seed(seed, purpose, *keys))
        if on_gpu:
            torch.cuda.manual_seed(stream_seed(seed, purpose, *keys))
        yield


@contextlib.contextmanager
def all_seeded(seed: int, purpose: str, *keys: int, device: torch.device) -> Iterator[None]:
    """Do what `seeded_torch` does, for the generators of Python and NumPy too."""
    with seeded_torch(seed, purpose, device=device), kept_generators():
        seed_generators(seed, purpose, *keys)
        yield


@contextlib.contextmanager
def kept_generators() -> Iterator[None]:
    """Restore the global generators of Python, NumPy and torch when the context ends."""
    import numpy as np
    import torch

    python_state, numpy_state = random.getstate(), np.random.get_state()
    with torch.random.fork_rng(devices=[]):
        try:
            yield
        finally:
            random.setstate(python_state)
            np.random.set_state(numpy_state)


def get_generators() -> Generators:
    import numpy as np
    import torch

    kind, key, *rest = cast("tuple[Any, ...]", np.random.get_state())
    return random.getstate(), (kind, key.tolist(), *rest), torch.get_rng_state()


def set_generators(states: Generators) -> None:
    import numpy as np
    import torch

    of_python, of_numpy, of_torch = states
    random.setstate(of_python)
    np.random.set_state(of_numpy)
    torch.set_rng_state(of_torch.cpu())


def seeded_generators(seed: int, purpose: str, *keys: int) -> Generators:
    """Return the states that `seed_generators` would set."""
    with kept_generators():
        _seed_on_cpu(stream_seed(seed, purpose, *keys))
        return get_generators()


def states_of_generators() -> object:
    """Return a value that changes whenever something draws from a global generator."""
    import numpy as np
    import torch

    of_torch = [torch.get_rng_state(), *(torch.cuda.get_rng_state_all() if torch.cuda.is_initialized() else ())]
    _, key, *rest = cast("tuple[Any, ...]", np.random.get_state())
    return random.getstate(), key.tobytes(), rest, [each.numpy().tobytes() for each in of_torch]


def seed_generators(seed: int, purpose: str, *keys: int) -> None:
    """Seed the global generators of Python, NumPy and torch, because a user's code may draw from any of them."""
    import torch

    _seed_on_cpu(number := stream_seed(seed, purpose, *keys))
    if torch.cuda.device_count():  # otherwise torch takes 3 ms to note the seed for later
        torch.cuda.manual_seed_all(number)


def _seed_on_cpu(number: int) -> None:
    import numpy as np
    import torch

    random.seed(number)
    np.random.seed(number % 2**32)
    torch.default_generator.manual_seed(number)


class LateDrawError(Exception):
    """A model has drawn from a global generator, although it did not in its first pass."""


class ProcessGenerators:
    """The global generators of each simulated process, which begin as those of a real process do.

    Only one thread can have them at a time. So a part of the run, such as "model", should go without them once
    `is_needed` says that it has drawn nothing.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.states: dict[int, Generators] = {}  # by rank
        self.is_needed: dict[str, bool] = {}  # by part

    @contextlib.contextmanager
    def of(self, rank: int, part: str) -> Iterator[None]:
        with _GLOBAL_GENERATOR, kept_generators():
            if rank in self.states:
                set_generators(self.states[rank])
            else:
                _seed_on_cpu(stream_seed(self.seed, "global generators", rank))
            before = None if self.is_needed.get(part) else states_of_generators()
            yield
            self.is_needed[part] = before is None or before != states_of_generators()
            if self.is_needed[part]:
                self.states[rank] = get_generators()

    @contextlib.contextmanager
    def without(self) -> Iterator[None]:
        """Let other threads run meanwhile. Raise a `LateDrawError` if the context draws after all."""
        with _GLOBAL_GENERATOR:
            before = states_of_generators()
        yield
        with _GLOBAL_GENERATOR:
            if before != states_of_generators():
                raise LateDrawError


def uniform(seed: int, purpose: str, key: int | Tensor, *keys: int | Tensor) -> Tensor:
    """Hash each combination of keys to a multiple of 2**-53 in [0, 1), as float64. See `algorithms.hashing`."""
    from distsgd.algorithms.hashing import hashed

    return hashed(stream_seed(seed, purpose), key, *keys)


def shuffled(places: Tensor, size: int, seed: int, purpose: str, *keys: int) -> Tensor:
    """Return the entries of a random permutation of `range(size)` at `places` (N,), without computing the others.

    This is a Feistel network: it splits a place into two digits and shifts each in turn by a hash of the other. Results
    beyond `size` go through it again (Black and Rogaway, "Ciphers with Arbitrary Finite Domains", CT-RSA 2002).
    """
    base = math.isqrt(size - 1) + 1
    bases = base, -(-size // base)  # for the low and the high digit; their product is barely above `size`
    turns = [stream_seed(seed, purpose, *keys, turn) for turn in range(4)]

    def permute(places: Tensor) -> Tensor:
        digits = [places % base, places // base]
        for turn, name in enumerate(turns):
            moved, other = turn % 2, 1 - turn % 2
            by = uniform(name, purpose, digits[other]) * bases[moved]
            digits[moved] = (digits[moved] + by.long()) % bases[moved]
        return digits[0] + digits[1] * base

    found = permute(places)
    while (beyond := found >= size).any():
        found[beyond] = permute(found[beyond])
    return found
