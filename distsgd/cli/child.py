"""Starts the user's command as a world of its own, and ends all its processes."""

import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

import psutil

from distsgd.core.joined import Joined

STARTUP = Path(__file__).parent / "startup"  # Python runs its sitecustomize.py at every start
OTHER_WORLDS = (
    *("RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "GROUP_RANK", "NODE_RANK", "MASTER_ADDR"),
    *("SLURM_NTASKS", "SLURM_STEP_NUM_TASKS", "SLURM_PROCID", "PMI_SIZE", "PMI_RANK"),
    *("OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_LOCAL_RANK"),
)
"""Frameworks would take these for a process group that spans the machines."""


class Child:
    """It gets no Ctrl-C from the terminal. Launchers would pass that on, and a second signal prevents the save."""

    def __init__(self, command: Sequence[str], joined: Joined) -> None:
        self._process = subprocess.Popen(command, env=_environment(joined), start_new_session=True)

    def wait(self, seconds: float) -> int | None:
        """Return its exit code, or None if it still runs. It is negative after a signal."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self._process.wait(seconds)
        return None

    def kill(self) -> None:
        """Torchrun gives each of its processes a session of its own, so the group is not enough."""
        with contextlib.suppress(psutil.Error):
            family = psutil.Process(self._process.pid).children(recursive=True) if self._process.poll() is None else []
            for each in family:
                with contextlib.suppress(psutil.Error):
                    each.kill()
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


def _environment(joined: Joined) -> dict[str, str]:
    variables = {name: value for name, value in os.environ.items() if name not in OTHER_WORLDS}
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, [str(STARTUP), os.environ.get("PYTHONPATH")]))
    with socket.create_server(("127.0.0.1", 0)) as free:  # torchrun would take 29500, the usual port of the place
        variables["MASTER_PORT"] = variables["PET_MASTER_PORT"] = str(free.getsockname()[1])
    return variables | joined.variables
