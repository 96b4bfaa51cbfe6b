"""Detects whether this machine belongs to a SLURM cluster."""

import shutil
import subprocess
from functools import cache
from pathlib import Path


def why_no_slurm() -> str | None:
    """Return why this machine cannot submit jobs. Return None if it can, even while SLURM is down."""
    if (found := shutil.which("sbatch")) is None:
        return "there is no sbatch here"
    has_none = _has_no_cluster(str(Path(found).with_name("scontrol")))
    return "sbatch is installed here, but no cluster is configured" if has_none else None


@cache  # every run of a sweep asks
def _has_no_cluster(scontrol: str) -> bool:
    try:
        done = subprocess.run([scontrol, "--version"], capture_output=True, timeout=10)
    except OSError, subprocess.TimeoutExpired:
        return False
    return b"DNS SRV lookup failed" in done.stderr  # DNS is the last place where SLURM looks for its configuration
