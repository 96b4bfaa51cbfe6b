"""Tells in one line that memory or disk space has run out. A traceback would not help there."""

import errno
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from distsgd.runner.errors import UnwritableError

NO_ROOM = errno.ENOSPC, errno.EDQUOT, errno.EFBIG


def lacks_memory(error: BaseException) -> bool:
    """Return whether an error says that memory has run out. For the host's, torch has no type of its own."""
    return (
        isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError" or "allocate memory" in str(error)
    )


def described(error: BaseException) -> str | None:
    """Return the line for an error that comes from too little memory or disk space, else None."""
    if lacks_memory(error):
        cause = ". ".join(str(error).partition("\n")[0].split(". ")[:2]) or type(error).__name__
        return f"out of memory ({cause}); free some, or use a smaller batch_size, model or dataset, or fewer nodes"
    if isinstance(error, UnwritableError):
        return str(error)
    if isinstance(error, OSError) and error.errno in NO_ROOM:
        return f"{error}; free some disk space, and type the command again"
    return None


@contextmanager
def ending_in_one_line(command: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if (line := described(error)) is None:
            raise
        sys.exit(f"{command}: {line}")
