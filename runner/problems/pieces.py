"""The pieces in which a long vector is stepped and evaluated, so that this needs no second whole vector."""

from distsgd.algorithms.compression.pieces import cut

SMALLEST = 2**19  # values. With fewer, calling the optimizer once more would take longer than copying the vector.
MOST = 64


def pieces_of(length: int) -> list[slice]:
    """Return the pieces of a vector, in order. They depend only on its length, not on the device."""
    return cut(slice(0, length), max(SMALLEST, length // MOST))


def is_large(length: int) -> bool:
    return length > SMALLEST
