"""Starts the user's command as a world of its own, and ends all its processes."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import zlib
from collections.abc import Sequence
from pathlib import Path

import psutil

from distsgd.cli.terminal import say
from distsgd.core.environment import env
from distsgd.core.joined import VARIABLE, Joined, Outcome, is_running
from distsgd.errors import ConfigError

STARTUP = Path(__file__).parent / "startup"  # Python runs its sitecustomize.py at every start
ACCELERATE_LAUNCH = "accelerate-launch", "accelerate.commands.launch"
OTHER_WORLDS = (
    *("RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "GROUP_RANK", "NODE_RANK", "MASTER_ADDR"),
    *("SLURM_NTASKS", "SLURM_STEP_NUM_TASKS", "SLURM_PROCID", "PMI_SIZE", "PMI_RANK"),
    *("OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_LOCAL_RANK"),
)
"""Frameworks would take these for a process group that spans the machines."""


class Child:
    """The command's processes. They get no Ctrl-C from the terminal, because torchrun would end them unsaved."""

    def __init__(self, command: Sequence[str], joined: Joined, is_alone: bool = False) -> None:
        self._joined = joined
        variables = dict(os.environ) if is_alone else _environment(joined)
        words = command if is_alone else with_port(command, variables["MASTER_PORT"])
        try:
            self._process = subprocess.Popen(words, env=variables, start_new_session=True)
        except OSError as error:
            problem = f"cannot be started ({error.strerror})"
            raise ConfigError("COMMAND", command[0], problem, "if it is a script, check its #! line") from None

    def wait(self, seconds: float) -> int | None:
        """Return its exit code, or None if it still runs. It is negative after a signal.

        A training may outlive the shell script that has started it. It is then asked to save, and waited for.
        """
        with contextlib.suppress(subprocess.TimeoutExpired):
            code = self._process.wait(seconds)
            if (pid := self._training()) is None:
                return code
            if self._joined.outcome is Outcome.TRAINING and not self._joined.leave.exists():
                say(f"the command has ended, but process {pid} still trains, so it is asked to save and exit")
            self._joined.ask_to_leave()
            env.sleep(seconds)
        return None

    def _training(self) -> int | None:
        """Return the id of the process that has reported last, if it lives."""
        pid: int | None = self._joined.reported.get("pid")
        return pid if pid and (its := _launcher_of(pid)) and its.folder == self._joined.folder else None

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, number)

    def kill(self) -> None:
        """Torchrun gives each of its processes a session of its own, so the group is not enough."""
        with contextlib.suppress(psutil.Error):
            family = psutil.Process(self._process.pid).children(recursive=True) if self._process.poll() is None else []
            for each in family:
                with contextlib.suppress(psutil.Error):
                    each.kill()
        self.send_signal(signal.SIGKILL)
        if pid := self._training():
            with contextlib.suppress(psutil.Error):
                psutil.Process(pid).kill()
        self._process.wait()


def end_orphans(folder: Path) -> None:
    """End what a killed launcher has left running in this folder. A training saves first."""
    orphans = {pid: each for pid in psutil.pids() if (each := _launcher_of(pid)) and each.folder == str(folder)}
    if not orphans:
        return
    joined, *_ = orphans.values()
    joined.ask_to_leave()
    say(f"an earlier start has left process {min(orphans)} running, so this one ends it, once it has saved")
    training = {joined.reported["pid"]} & orphans.keys() if "pid" in joined.reported else orphans
    while joined.outcome is not Outcome.STARTING and any(map(is_running, training)):
        env.sleep(0.1)
    for pid in filter(_launcher_of, orphans):
        with contextlib.suppress(psutil.Error):
            psutil.Process(pid).kill()


def _launcher_of(pid: int) -> Joined | None:
    """Return None unless this is a living process of a command of `distsgd join`."""
    with contextlib.suppress(psutil.Error, OSError, KeyError, TypeError, ValueError):
        return Joined(**json.loads(psutil.Process(pid).environ()[VARIABLE]))
    return None


def with_port(command: Sequence[str], port: str) -> list[str]:
    """`accelerate launch` ignores MASTER_PORT, and would take 29500. The user's own flag comes later, so it wins."""
    names = [Path(word).name for word in command]
    for end, name in enumerate(names, start=1):
        if name.endswith((".py", ".sh")):  # the rest are a script's arguments
            break
        if name in ACCELERATE_LAUNCH or names[:end][-2:] == ["accelerate", "launch"]:
            return [*command[:end], "--main_process_port", port, *command[end:]]
    return [*command]


def _environment(joined: Joined) -> dict[str, str]:
    variables = {name: value for name, value in os.environ.items() if name not in OTHER_WORLDS}
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, [str(STARTUP), os.environ.get("PYTHONPATH")]))
    with socket.create_server(("127.0.0.1", 0)) as free:  # torchrun would take 29500, the usual port of the place
        variables["MASTER_PORT"] = variables["PET_MASTER_PORT"] = str(free.getsockname()[1])
    variables.setdefault("PYTHONHASHSEED", str(zlib.crc32(os.fsencode(Path(joined.folder).parent.name))))  # for sets
    return variables | joined.variables
