"""Raises the limit on open files. The default is 1,024, but rank 0 has several connections to every other rank."""

import contextlib
import resource

ENOUGH = 1 << 20  # containers may allow 1,000 times more, and some libraries loop over all descriptors


def allow_many() -> None:
    """Raise the soft limit to the hard one. Child processes and submitted SLURM jobs inherit it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = ENOUGH if hard == resource.RLIM_INFINITY else min(hard, ENOUGH)
    if soft != resource.RLIM_INFINITY and soft < most:
        with contextlib.suppress(OSError, ValueError):  # macOS has a further limit below the hard one
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
