"""The payload bytes that one process sends in a collective. Headers and retransmissions are not counted."""


def all_reduce_bytes(nbytes: int, ranks: int) -> int:
    """Count a ring all-reduce, in which each of N ranks sends 2 (N - 1) / N of the vector."""
    return round(2 * (ranks - 1) * nbytes / ranks)


def all_gather_bytes(nbytes: int, ranks: int) -> int:
    """Count a ring all-gather, in which each of N ranks passes on N - 1 shares of `nbytes`."""
    return (ranks - 1) * nbytes
