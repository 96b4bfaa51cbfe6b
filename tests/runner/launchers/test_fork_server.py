"""The fork server is a copy of the launcher, but the processes that a rank starts are new interpreters."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = """
import contextlib, io, multiprocessing, os, signal, sys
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

def interrupted():
    os.kill(os.getpid(), signal.SIGINT)
    fork_server.accept_ctrl_c()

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

    context = multiprocessing.get_context("forkserver")
    lock = context.Lock()
    [remove] = [each for each in multiprocessing.util._finalizer_registry.values() if lock._semlock.name in each._args]
    remove()  # as a launcher does when it exits
    for process in (context.Process(target=print, args=(lock,)), context.Process(target=interrupted)):
        process.start()
        process.join()
        print(process.exitcode)
"""


@pytest.fixture(scope="module")
def done(tmp_path_factory: pytest.TempPathFactory) -> subprocess.CompletedProcess[str]:
    script = tmp_path_factory.mktemp("fork_server") / "starts.py"
    script.write_text(SCRIPT)
    return subprocess.run([sys.executable, script], capture_output=True, text=True, cwd=script.parent)


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_rank_has_torch_and_nothing_else_of_its_launcher(done: subprocess.CompletedProcess[str]) -> None:
    assert done.stdout.splitlines()[:1] == ["True True 1 False 0"], done.stderr


@pytest.mark.multiproc
def test_ctrl_c_while_a_rank_starts_is_silent_and_not_lost(done: subprocess.CompletedProcess[str]) -> None:
    assert (done.stdout.splitlines()[1:], done.stderr) == (["1", "-2"], "")


ASKING = """
import multiprocessing, sys
from distsgd.runner.launchers import fork_server

def rank():
    has = [name in sys.modules for name in ("torch", "library")]
    print(*has, sys.modules["torch"].cuda._is_in_bad_fork())

if __name__ == "__main__":
    if sys.argv[1] == "new":
        fork_server.can_fork = lambda: False
    fork_server.start(["library"])
    process = multiprocessing.get_context("forkserver").Process(target=rank)
    process.start()
    process.join()
"""


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("server", ["fork", "new"])
@pytest.mark.parametrize("call", ["", "torch.cuda.is_available()"])
def test_the_server_has_a_library_unless_that_calls_cuda(call: str, server: str, tmp_path: Path) -> None:
    (tmp_path / "library.py").write_text(f"import torch\n{call}\n")
    (tmp_path / "asking.py").write_text(ASKING)
    done = subprocess.run([sys.executable, tmp_path / "asking.py", server], capture_output=True, text=True)
    assert done.stdout == f"True {not call} False\n", done.stderr


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_new_server_that_has_torchvision_exits_silently(tmp_path: Path) -> None:
    (tmp_path / "library.py").write_text("import torchvision\n")
    (tmp_path / "asking.py").write_text(ASKING)
    done = subprocess.run([sys.executable, tmp_path / "asking.py", "new"], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("True True False\n", "")
