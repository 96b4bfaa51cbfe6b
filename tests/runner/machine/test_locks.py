"""A run is held by one launcher at a time."""

from __future__ import annotations

import errno
import fcntl
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from distsgd.runner.machine import locks
from distsgd.runner.machine.locks import deserted, has_flock, lock

WITHOUT_FLOCK = """
import errno, fcntl
def flock(*_):
    raise OSError(errno.ENOSYS, "Function not implemented")
fcntl.flock = flock
"""


@pytest.fixture(params=["flock", "no flock"])
def preamble(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Give this process and those that the test starts the same kind of file system."""
    if request.param == "flock":
        return ""

    def flock(*_: object) -> None:
        raise OSError(random.choice([errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP, errno.EINVAL]), "no locks")

    monkeypatch.setattr(fcntl, "flock", flock)
    return WITHOUT_FLOCK


HOLD = """
import sys, time
from pathlib import Path
from distsgd.runner.machine.locks import lock
with lock(Path(sys.argv[1])) as mine:
    print(mine, flush=True)
    sys.stdin.read()
"""


def holder(folder: Path, preamble: str = "") -> subprocess.Popen[str]:
    """Start a process that tries to take the lock, prints the result, and holds it until its input ends."""
    command = [sys.executable, "-c", preamble + HOLD, str(folder)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def said(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def test_one_launcher_holds_a_run(tmp_path, preamble):
    folder = tmp_path / "sgp" / "abc"
    with holder(folder, preamble) as other:
        assert said(other) == "True"
        with lock(folder) as mine:
            assert not mine
        with lock(folder) as mine:  # the refused attempt has not released the lock
            assert not mine
        with lock(tmp_path / "sgp" / "another") as mine:
            assert mine
        other.communicate()
    with lock(folder) as mine:
        assert mine
        with holder(folder, preamble) as other:
            assert said(other) == "False"
            other.communicate()
    assert list(folder.parent.iterdir()) == []


def test_a_dead_holder_holds_nothing(tmp_path, preamble):
    with holder(tmp_path / "abc", preamble) as other:
        assert said(other) == "True"
        other.send_signal(signal.SIGKILL)
        other.communicate()
    with lock(tmp_path / "abc") as mine:
        assert mine


CONTEND = """
import sys
import time
from pathlib import Path
from distsgd.runner.machine.locks import lock
folder, times = Path(sys.argv[1]), 0
while times < 200:
    with lock(folder) as mine:
        if mine:
            (folder.parent / "mark").touch(exist_ok=False)  # fails if another holder has put it there
            (folder.parent / "mark").unlink()
            times += 1
"""


def test_two_never_hold_it_at_once(tmp_path, preamble):
    """The lock's file comes and goes under contention."""
    command = [sys.executable, "-c", preamble + CONTEND, str(tmp_path / "abc")]
    contenders = [subprocess.Popen(command, stderr=subprocess.PIPE, text=True) for _ in range(3)]
    assert [process.communicate()[1] for process in contenders] == ["", "", ""]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("preamble", ["no flock"], indirect=True)
def test_only_one_takes_over_an_expired_lease(tmp_path, preamble):
    (lease := tmp_path / ".abc.lease").write_text("1\nanother-machine\n")
    os.utime(lease, (0, 0))
    contenders = [holder(tmp_path / "abc", preamble) for _ in range(3)]
    answers = sorted(map(said, contenders))
    for process in contenders:
        process.communicate()
    assert answers == ["False", "False", "True"]


def test_a_run_is_deserted_when_its_launcher_was_killed(tmp_path, preamble):
    folder = tmp_path / "abc"
    assert not deserted(folder)  # the run was never locked
    with holder(folder, preamble) as other:
        assert said(other) == "True"
        assert not deserted(folder)
        other.kill()
    assert deserted(folder)
    with lock(folder) as mine:
        assert mine
        assert not deserted(folder)
    assert not deserted(folder)  # its launcher exited normally


ASK = """
import sys
import time
from pathlib import Path
from distsgd.runner.machine.locks import deserted
print("asking", flush=True)
while True:
    deserted(Path(sys.argv[1]))
"""


def test_asking_whether_a_run_is_deserted_keeps_no_launcher_out(tmp_path):
    folder = tmp_path / "abc"
    with subprocess.Popen([sys.executable, "-c", ASK, str(folder)], stdout=subprocess.PIPE, text=True) as asker:
        assert said(asker) == "asking"
        for _ in range(300):
            (tmp_path / ".abc.lock").touch()  # as a killed launcher leaves it
            with lock(folder) as mine:
                assert mine
        asker.kill()


def test_an_error_inside_releases_the_lock(tmp_path, preamble):
    with pytest.raises(RuntimeError, match="inside"), lock(tmp_path / "abc"):
        raise RuntimeError("inside")
    with lock(tmp_path / "abc") as mine:
        assert mine


def test_who_could_not_write_how_it_ended_leaves_that_to_be_seen(tmp_path, preamble):
    """A full disk, or one that has become read-only: the run's state still says `running`."""
    folder = tmp_path / "abc"
    with pytest.raises(OSError, match="full"), lock(folder):
        raise OSError(errno.ENOSPC, "full")
    assert deserted(folder)
    with lock(folder) as mine:
        assert mine
    assert list(tmp_path.iterdir()) == []


def test_a_file_system_without_locks_is_known(tmp_path, preamble):
    assert has_flock(tmp_path) == (preamble == "")
    assert list(tmp_path.iterdir()) == []


def test_another_machines_lease_holds_while_it_is_touched(tmp_path):
    """The lease counts whether or not this machine has flock."""
    folder, lease = tmp_path / "abc", tmp_path / ".abc.lease"
    (tmp_path / ".abc.lock").touch()
    lease.write_text("1\nanother-machine\n")
    os.utime(lease, (time.time() - locks.DEAD_S / 2,) * 2)
    with lock(folder) as mine:
        assert not mine
    assert not deserted(folder)
    long_ago = time.time() - 2 * locks.DEAD_S
    os.utime(lease, (long_ago, long_ago))
    assert deserted(folder)
    with lock(folder) as mine:
        assert mine


@pytest.mark.parametrize("preamble", ["no flock"], indirect=True)
def test_a_lease_is_touched_while_it_is_held(tmp_path, monkeypatch, preamble):
    monkeypatch.setattr(locks, "TOUCHED_S", 0.01)
    locks._keep_touching.cache_clear()
    with lock(tmp_path / "abc") as mine:
        assert mine
        os.utime(tmp_path / ".abc.lease", (0, 0))
        while (tmp_path / ".abc.lease").stat().st_mtime == 0:
            time.sleep(0.01)
