"""Tunes memory management for large vectors and for many small objects."""

import contextlib
import ctypes
import gc
from collections.abc import Iterator

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3  # from glibc's malloc.h
LARGE = 1 << 30


def keep_freed_memory() -> None:
    """Make glibc, if present, reuse freed blocks even if they are larger than 32 MB.

    Otherwise each large vector gets fresh pages, and zeroing them takes 2 to 3 times as long as adding two vectors.
    """
    with contextlib.suppress(OSError, AttributeError):
        libc = ctypes.CDLL(None)
        libc.mallopt(M_MMAP_THRESHOLD, LARGE)
        libc.mallopt(M_TRIM_THRESHOLD, LARGE)


@contextlib.contextmanager
def seldom_collecting() -> Iterator[None]:
    """Run the garbage collector after 10,000 new objects instead of 700.

    A thousand virtual workers keep thousands of messages alive. Scanning them would take as long as the simulation.
    """
    usual = gc.get_threshold()
    gc.set_threshold(10_000, *usual[1:])
    try:
        yield
    finally:
        gc.set_threshold(*usual)


@contextlib.contextmanager
def kept_until_exit() -> Iterator[None]:
    """Hide all objects that exist at the end of this block from the garbage collector. Use it to import torch.

    The collector would otherwise visit torch's objects many times during the import, and again at the exit.
    """
    with without_collecting():
        try:
            yield
        finally:
            gc.freeze()


@contextlib.contextmanager
def without_collecting() -> Iterator[None]:
    """Pause the garbage collector."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
