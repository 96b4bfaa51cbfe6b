"""Calls Linux functions that `os` lacks in Python 3.11, or in conda's builds of Python."""

import ctypes
import os

PIDFD_OPEN = 434  # the number of this system call; glibc has a function for it only since 2.36

_libc = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | bytes) -> int:
    """Return the result of a function of the C library, or raise OSError."""
    result: int = getattr(_libc, function)(*arguments)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), function)
    return result
