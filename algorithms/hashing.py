"""Random numbers that are the same on every device. Torch's generators differ between CPUs and kinds of GPU."""

import torch
from torch import Tensor

# SplitMix64's constants (Steele, Lea, Flood, OOPSLA 2014), as the signed numbers that torch.int64 holds.
GAMMA, FACTOR_1, FACTOR_2 = (each - (1 << 64) for each in (0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9, 0x94D049BB133111EB))


def hashed(seed: int, *keys: int | Tensor) -> Tensor:
    """Hash each combination of keys to a multiple of 2**-53 in [0, 1), as float64. The seed has at most 63 bits.

    Keys are ints or int64 tensors, which broadcast. With one key, the result is output number `key` of SplitMix64.
    Each further key starts a new SplitMix64 from that output.
    """
    return hashed_bits(seed, *keys).double() * 2.0**-53


def hashed_bits(seed: int, *keys: int | Tensor) -> Tensor:
    """Return the 53 bits behind `hashed`, as int64. This also works on a device without float64."""
    z = torch.tensor(seed, device="cpu")
    for key in keys:
        step = torch.tensor(key, device="cpu") if isinstance(key, int) else key
        z = z + step * GAMMA  # int64 wraps around, as SplitMix64 needs
        z = _shift(z, 30).bitwise_xor_(z).mul_(FACTOR_1)
        z = _shift(z, 27).bitwise_xor_(z).mul_(FACTOR_2)
        z = _shift(z, 31).bitwise_xor_(z)
    return _shift(z, 11)


def _shift(z: Tensor, places: int) -> Tensor:
    """Shift right and fill with zeros. Torch's >> would copy the sign bit."""
    return (z >> places).bitwise_and_((1 << (64 - places)) - 1)
