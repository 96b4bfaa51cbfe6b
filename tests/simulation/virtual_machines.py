"""Processes, signals and disks for the real `Launcher` and its command. A machine's disk is a real folder."""

import contextlib
import errno
import fcntl
import os
import signal
import sys
from dataclasses import dataclass, field
from functools import partial, partialmethod
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import psutil
from scenarios import installed
from virtual_network import Network
from virtual_world import Event, Process, World

from distsgd.core import script_process
from distsgd.errors import ConfigError, DistsgdError

OUT = "out"  # the script's argument: a link to a folder outside its working folder
POLL_S = 0.3  # a launcher looks at its command less often than a real one. That is cheaper, and widens its races


@dataclass(eq=False)
class Machine:
    """A working folder and a clock."""

    number: int
    folder: Path
    offset_s: float
    is_full: bool = False


@dataclass(eq=False, kw_only=True)
class Program(Process):
    """A process of the `kind` join, script, stop, retire or user."""

    kind: str
    pid: int
    machine: Machine
    parent: "Program | None"
    variables: dict
    ended: Event
    begun_s: float
    code: int | None = None
    is_forced: bool = False  # to end, with no chance to save
    locks: list = field(default_factory=list)
    screen: str = ""


class System(World):
    """The operating system of all machines. It stands in for `os`, `fcntl`, `psutil` and the terminal."""

    def __init__(self, seed, script):
        super().__init__(seed)
        self.network = Network(self, delay_s=0.02, bandwidth=1e6)
        self.script = script
        self.programs = []
        self.on_end = None

    @property
    def current(self):
        return self.running.process

    def living(self, kind, machine=None):
        found = (each for each in self.programs if each.kind == kind and not each.is_dead)
        return [each for each in found if machine in (None, each.machine)]

    def execute(self, kind, machine, function, parent=None, variables=()):
        pid = len(self.programs)
        name = f"{machine.folder.name}, {kind} {pid}"
        own = {"parent": parent, "variables": dict(variables), "ended": self.event(), "begun_s": self.time_s}
        program = Program(name, machine.number, machine.offset_s, kind=kind, pid=pid, machine=machine, **own)
        self.programs.append(program)
        self.start(program, lambda: self.end(program, self._exit_code(function)))
        return program

    def end(self, program, code, hangs_up=True):
        if program.is_dead or self.is_over:
            return
        self.note(f"{program.name} exits with {code}")
        self.network.kill(program, hangs_up)
        for file in program.locks:
            file.close()
        program.code = code
        program.ended.set()
        self.on_end(program)

    def send_signal(self, program, number):
        if callable(handler := program.handlers.get(number)):
            self.start(program, handler, number, None)
        else:
            self.end(program, -number)

    def raise_signal(self, number):
        self.send_signal(self.current, number)
        self.sleep(0)

    def on_cleanup(self, action):
        """Call this when the simulation is over. Any earlier, a crash would look like a farewell."""

        def wait():
            try:
                self.wait(None)
            finally:
                action()

        self.spawn(wait)

    def _exit_code(self, function):
        """Any other error would be a traceback of the product, and ends the simulation."""
        try:
            return function() or 0
        except SystemExit as error:
            return error.code or 0
        except (DistsgdError, OSError, MemoryError, ImportError) as error:
            if not script_process.is_explained(error):
                self.print(f"{type(error).__name__}: {error}")
            return 2 if isinstance(error, ConfigError) and self.current.kind != "script" else 1

    def _resume(self, thread, waits):
        if thread.waits == waits:
            os.chdir(thread.process.machine.folder)
        super()._resume(thread, waits)

    # -- what the product calls --------------------------------------------------------------------------------------

    @property
    def environ(self):
        return self.current.variables

    def getpid(self):
        return self.current.pid

    def getppid(self):
        return self.current.parent.pid

    def print(self, text, **_):
        self.current.screen += text
        for line in text.splitlines():
            self.note(f"{self.current.name}: {line.removeprefix('distsgd: ')}")

    def _pids(self):
        return [each.pid for each in self.programs if each.machine is self.current.machine and not each.is_dead]

    def _process(self, pid=None):
        program = self.current if pid is None else self.programs[pid]
        if program.is_dead or program.machine is not self.current.machine:
            raise psutil.NoSuchProcess(pid)
        kill = partial(self.end, program, -signal.SIGKILL)
        return SimpleNamespace(status=lambda: "running", environ=lambda: program.variables, parents=list, kill=kill)

    def _flock(self, file, flags):
        fcntl.flock(file, flags)
        self.current.locks.append(file)

    def _unless_full(self, call):
        """A full disk takes no new file or folder."""

        def guarded(path, *arguments, **named):
            mode = arguments[0] if arguments else named.get("mode", "r")
            creates = call.__name__ != "open" or "w" in mode
            if creates and self.current.machine.is_full and not path.exists():
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return call(path, *arguments, **named)

        return guarded

    @contextlib.contextmanager
    def installed(self):
        processes = SimpleNamespace(**vars(psutil) | {"pids": self._pids, "Process": self._process})
        replaced = {
            "cli.launcher.Child": partial(Child, self),
            "cli.own_folder.fcntl": SimpleNamespace(**vars(fcntl) | {"flock": self._flock}),
            "own_loop.joined.description.script": lambda: "train.py",
            "own_loop.joined.reporting.sys": SimpleNamespace(argv=["train.py", f"--out={OUT}"], maxsize=sys.maxsize),
            "own_loop.gradients.wrappers.gc": SimpleNamespace(
                get_objects=list
            ),  # its search would take most of the time
            **{f"{module}.os": self for module in ("cli.launcher", "core.joined", "core.script_process")},
            **{f"{module}.psutil": processes for module in ("cli.child", "core.joined", "core.script_process")},
            **{f"{module}.print": self.print for module in ("cli.terminal", "cli.stopping", "core.script_process")},
        }
        with contextlib.ExitStack() as stack:
            stack.callback(os.chdir, Path.cwd())
            for name, value in replaced.items():
                stack.enter_context(mock.patch(f"distsgd.{name}", value))
            stack.enter_context(installed(self.network))
            for name in ("open", "touch", "mkdir"):
                stack.enter_context(mock.patch.object(Path, name, self._unless_full(getattr(Path, name))))
            yield


class Child:
    """The stand-in for the product's `Child`. Its one process runs the system's script."""

    def __init__(self, system, command, joined):
        script_process._FIRST.pop(joined.folder, None)  # a new process has not counted any training
        self.system = system
        self.program = system.execute("script", system.current.machine, system.script, system.current, joined.variables)

    def wait(self, seconds):
        self.program.ended.wait(max(seconds, POLL_S))
        return self.program.code

    def send_signal(self, number):
        self.system.send_signal(self.program, number)

    kill = partialmethod(send_signal, signal.SIGKILL)
