"""Virtual environments that link to some of the installed packages.

The frameworks import whatever optional package they find, and imports take most of a test's time.
The garbage collector would take a fifth of a short script's time, mostly to visit torch's objects at the exit.
So these interpreters collect seldom, and not at the exit. Most scripts skip the imports altogether, by being forked.
"""

import atexit
import functools
import re
import shlex
import shutil
import socket
import subprocess
import sysconfig
import tempfile
import venv
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

README = (Path(__file__).parents[2] / "README.md").read_text()
FOR_JOIN = "torch", *re.search(r"^pip install (.*) &&", README, re.MULTILINE)[1].split()
TRAINER = "transformers", "accelerate"
LIGHTNING = ("lightning",)
ONLY_FOR_GPUS = {"triton", "cuda-bindings"}  # torch imports them if it can; its builds for CPUs come without them
COLLECT_SELDOM = "import atexit, gc; gc.set_threshold(100_000); atexit.register(gc.freeze)\n"
HERE = Path(__file__).parent
IMPORTED = {  # by a server that forks scripts
    "accelerate": ["accelerate"],
    "transformers": ["transformers.trainer", "transformers.models.llama.modeling_llama"],
    "lightning": ["lightning"],
}
NAMES_OF = {}  # the packages of each interpreter


def with_dependencies(names):
    for name in names:
        yield canonicalize_name(name)
        needs = map(Requirement, metadata.requires(name) or ())
        yield from with_dependencies(each.name for each in needs if not each.marker or each.marker.evaluate())


@functools.cache
def python_with(*names):
    """Return an interpreter that has only these packages, and those that the README installs for `join`."""
    folder = tempfile.mkdtemp(prefix="environment-")
    atexit.register(shutil.rmtree, folder)
    venv.create(folder, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": folder}))
    packages = map(metadata.distribution, {"distsgd", *with_dependencies([*FOR_JOIN, *names])} - ONLY_FOR_GPUS)
    owners = {file.parts[0]: each for each in packages for file in each.files}
    for name in owners.keys() - {"..", "__pycache__"}:
        (site / name).symlink_to(owners[name].locate_file(name))
    (site / "collect_seldom.pth").write_text(COLLECT_SELDOM)
    NAMES_OF[f"{folder}/bin/python"] = names
    return f"{folder}/bin/python"


class Forking:
    """A stand-in for an interpreter of `python_with`, with its two servers: for scripts alone, and under `join`."""

    def __init__(self, python, variables):
        folder = Path(tempfile.mkdtemp(prefix="forking-"))
        self.python = str(folder / "python")
        client = shlex.join([python, "-I", "-S", str(HERE / "fork_client.py"), str(folder)])
        Path(self.python).write_text(f'#!/bin/sh\nexec {client} "$@"\n')
        Path(self.python).chmod(0o755)
        modules = [module for name in NAMES_OF[python] for module in IMPORTED.get(name, ())]
        self.servers = []
        for kind in ("alone", "joined"):
            with socket.create_server(str(folder / kind), family=socket.AF_UNIX) as listener:
                words = [python, HERE / "fork_server.py", str(listener.fileno()), self.python, kind, *modules]
                options = {"stdin": subprocess.PIPE, "pass_fds": [listener.fileno()], "env": variables, "cwd": folder}
                self.servers.append(subprocess.Popen(words, stdout=subprocess.DEVNULL, **options))
        atexit.register(shutil.rmtree, folder)
        atexit.register(self.close)

    @property
    def is_running(self):
        return all(each.poll() is None for each in self.servers)

    def close(self):
        for each in self.servers:
            each.stdin.close()
            each.kill()
            each.wait()


_FORKING = {}


def close_servers():
    """They hold about 1 GB for each interpreter."""
    while _FORKING:
        _FORKING.popitem()[1].close()


def forked(words, variables):
    """Return a command whose script is forked, if its interpreter is one of `python_with`. Code after -c never is."""
    if "-c" in words:
        return words
    for python in NAMES_OF.keys() & {*words}:
        if not (python in _FORKING and _FORKING[python].is_running):  # a test's time limit ends all its processes
            _FORKING[python] = Forking(python, variables)
    return [_FORKING[word].python if word in NAMES_OF else word for word in words]
