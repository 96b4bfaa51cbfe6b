"""What the benchmarks do alike: describe the machine, time a command, and prepare for emulated hosts."""

import os
import signal
import subprocess
import sys
import time

import torch

from distsgd.runner.emulation.limits import able


def machine() -> str:
    """Describe this machine. Call this before the measurements raise its load."""
    return f"{os.cpu_count()} cores, torch {torch.__version__}, load average at the start {os.getloadavg()[0]:.1f}"


def seconds(*command: str) -> float:
    """Run a command, and return its wall time."""
    start = time.perf_counter()
    subprocess.run(command, check=True, capture_output=True)
    return time.perf_counter() - start


def require_emulated_hosts() -> None:
    """Exit unless hosts can be emulated here."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # exit cleanly, so that the hosts are removed
    if (reason := able()[0]) is not None:
        sys.exit(f"hosts cannot be emulated here: {reason}")
