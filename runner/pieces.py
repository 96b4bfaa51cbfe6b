"""Cuts a long vector into pieces, so that an optimizer step or an evaluation needs no second whole vector."""

SMALLEST = 2**19  # numbers. Calling an optimizer on less takes longer than copying the vector.
MOST = 64
ALIGNMENT = 64  # numbers. Fused CPU kernels round the few numbers after the last full SIMD register differently.


def pieces_of(length: int) -> list[slice]:
    """Return the pieces of a vector, in order. They depend only on its length."""
    size = -(-max(SMALLEST, length // MOST) // ALIGNMENT) * ALIGNMENT
    return [slice(start, min(start + size, length)) for start in range(0, length, size)]


def is_large(length: int) -> bool:
    return length > SMALLEST
