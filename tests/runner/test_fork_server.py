"""The server that ranks are forked from is a copy of the launching process; what a rank starts is no copy of it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = """
import contextlib, io, multiprocessing, os, sys
from pathlib import Path
from distsgd.runner.launchers import fork_server

def fresh(told):
    told.send("torch" in sys.modules)

def rank(told):
    own, other = multiprocessing.Pipe()
    found = {"torch": "torch" in sys.modules, "files": len(list(Path("/dev/fd").iterdir())), "out": sys.stdout.fileno()}
    for kind in ("spawn", "forkserver"):
        process = multiprocessing.get_context(kind).Process(target=fresh, args=(other,))
        process.start()
        found[kind] = own.poll(120) and own.recv()
        process.join()
    told.send(found)

if __name__ == "__main__":
    kept = [open(os.devnull) for _ in range(100)]
    with contextlib.redirect_stdout(io.StringIO()):
        fork_server.start(())
        own, other = multiprocessing.Pipe()
        process = multiprocessing.get_context("forkserver").Process(target=rank, args=(other,))
        process.start()
        found = own.recv()
        process.join()
    print(found["torch"], found["files"] < 50, found["out"], found["spawn"], process.exitcode)
"""


@pytest.mark.multiproc
def test_a_rank_has_torch_and_nothing_else_of_its_launcher(tmp_path: Path) -> None:
    script = tmp_path / "starts.py"
    script.write_text(SCRIPT)
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, cwd=tmp_path)
    assert done.stdout == "True True 1 False 0\n", done.stderr


STARTING = """
import multiprocessing, os, signal
from distsgd.runner.launchers import fork_server

def interrupted():
    os.kill(os.getpid(), signal.SIGINT)
    fork_server.accept_ctrl_c()

if __name__ == "__main__":
    fork_server.start(())
    context = multiprocessing.get_context("forkserver")
    lock = context.Lock()
    [remove] = [each for each in multiprocessing.util._finalizer_registry.values() if lock._semlock.name in each._args]
    remove()  # as a launcher does when it exits
    for process in (context.Process(target=print, args=(lock,)), context.Process(target=interrupted)):
        process.start()
        process.join()
        print(process.exitcode)
"""


@pytest.mark.multiproc
def test_ctrl_c_while_a_rank_starts_is_silent_and_not_lost(tmp_path: Path) -> None:
    script = tmp_path / "starts.py"
    script.write_text(STARTING)
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, cwd=tmp_path)
    assert (done.stdout, done.stderr) == ("1\n-2\n", "")
