"""A shell's soft limit of open files does not reach the processes of a run."""

from __future__ import annotations

import resource
import subprocess

from distsgd.core.open_files import ENOUGH, allow_many


def test_the_soft_limit_is_raised_here_and_for_what_is_started() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
        allow_many()
        raised, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        assert raised == (ENOUGH if hard == resource.RLIM_INFINITY else min(hard, ENOUGH))
        told = subprocess.run(["sh", "-c", "ulimit -n"], capture_output=True, text=True, check=True).stdout
        assert int(told) == raised
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
