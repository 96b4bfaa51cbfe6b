"""No test can hang, and none is left out in silence. Each case here runs pytest on a small file of tests."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from commandline import until
from groups import GROUPS

ROOT = Path(__file__).parents[1]
AS_MAKE_TEST = ["-p", "xdist.plugin", "-n1", *re.search("(--dist .*) -m ", (ROOT / "Makefile").read_text())[1].split()]
HANGING = """
import os, signal, subprocess, sys, threading, time
from pathlib import Path

def stuck_in_{name}():
    Path(f"{name}.pid").write_text(str(os.getpid()))
    {wait}

"""
FAMILY = f"""
{HANGING.format(name="fork", wait="os.kill(os.getpid(), signal.SIGSTOP); time.sleep(999)")}
{HANGING.format(name="orphan", wait="time.sleep(999)")}

def start_family(request):
    if not os.fork():
        stuck_in_fork()
    orphan = f"{{sys.executable}} -c 'import test_it; test_it.stuck_in_orphan()' &"
    subprocess.run(["sh", "-c", orphan], start_new_session=True)
    while len([file for file in Path().glob("*.pid") if file.read_text()]) < 2:
        time.sleep(0.02)
    [limit] = [each for each in request.config.pluginmanager.get_plugins() if hasattr(each, "watchdog")]
    return limit

def test_waits(request):
    start_family(request).allow(0.1, "test_waits")  # only now, so that a slow machine gives the same result
    time.sleep(999)

def test_is_deaf(request):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMAX])  # like a wait in C code
    start_family(request).allow(0.1, "test_is_deaf")
    time.sleep(999)

def never_ends():
    time.sleep(999)

def test_leaves_a_thread(request):
    start_family(request).limit_s = 0.1
    threading.Thread(target=never_ends).start()

def test_crashes(request):
    start_family(request)
    os.kill(os.getpid(), signal.SIGKILL)

def test_goes_on():
    pass
"""


def pytest_on(source, folder, *options, file="test_it.py"):
    (folder / file).parent.mkdir(exist_ok=True)
    (folder / file).write_text(source)
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n slow_after_first\n gate\n needs\n")
    plugins = ["-p", "needs", "-p", "groups", "-p", "time_limit"]
    variables = {"PYTHONPATH": str(ROOT / "tests"), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-v", *plugins, *options]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    return subprocess.run(command, cwd=folder, env=os.environ | variables, **output)


def is_gone(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def check_nothing_is_left(folder):
    pids = [int(file.read_text()) for file in folder.glob("*.pid")]
    assert len(pids) == 2
    until(lambda: all(map(is_gone, pids)), "its processes have ended")


@pytest.mark.parametrize(
    ("options", "stuck", "ending"),
    [
        (["-k", "waits or goes_on"], "test_waits", "1 failed, 1 passed"),
        (["-k", "leaves_a_thread"], "never_ends", "'leaving Python' did not end"),
        pytest.param(["-k", "is_deaf", *AS_MAKE_TEST], "test_is_deaf", "is killed", marks=pytest.mark.slow),
    ],
    ids=["in Python", "at the end", "in C"],
)
def test_a_hang_ends_with_all_stacks_and_leaves_no_process(options, stuck, ending, tmp_path):
    done = pytest_on(FAMILY, tmp_path, "--time-limit=60", *options)
    assert done.returncode == 1
    assert ending in done.stdout
    assert "did not end within 0.1 s" in done.stdout
    assert {stuck, "stuck_in_fork", "stuck_in_orphan"} <= {*re.findall(r"line \d+ in (\w+)", done.stdout)}
    check_nothing_is_left(tmp_path)


def test_a_crash_ends_the_run_and_leaves_no_process(tmp_path):
    (tmp_path / "test_earlier.py").write_text("def test_goes_on(): pass")
    done = pytest_on(FAMILY, tmp_path, "-k", "crashes or goes_on", *AS_MAKE_TEST)
    assert done.returncode == 1
    assert "crashed while running 'test_it.py::test_crashes'" in done.stdout
    check_nothing_is_left(tmp_path)


@pytest.mark.parametrize(
    ("source", "status"),
    [
        ("def test_it(): pytest.skip('not today')", 1),
        ("pytest.importorskip('no_such_module')", 2),
        ("def test_it(): pytest.skip('needs a CUDA device')", 0),
    ],
)
def test_a_skip_fails_unless_it_is_listed(source, status, tmp_path):
    done = pytest_on(f"import pytest\n{source}", tmp_path, "--no-skips")
    assert (done.returncode, "runs in no group" in done.stdout) == (status, status != 0)


@pytest.mark.parametrize(("options", "cases"), [(["-m", "not slow"], ["0"]), (["--group=commands"], ["1", "2"])])
def test_each_case_is_in_one_group(options, cases, tmp_path):
    source = "import pytest\n@pytest.mark.slow_after_first\n"
    source += "@pytest.mark.parametrize('n', range(3))\ndef test_it(n): pass"
    assert re.findall(r"test_it\[(\d)\] PASSED", pytest_on(source, tmp_path, *options).stdout) == cases


def test_a_slow_test_outside_of_all_groups_is_refused(tmp_path):
    done = pytest_on("import pytest\n@pytest.mark.slow\ndef test_it(): pass", tmp_path, file="new/test_it.py")
    assert done.returncode != 0
    assert "is slow and in no group" in done.stdout


def test_a_test_that_lacks_a_program_skips_in_make_test_and_fails_in_its_own_group(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    source = "import pytest\n@pytest.mark.needs('browser')\ndef test_it(): pass"
    skipped = pytest_on(source, tmp_path, "--no-skips", "-rs")
    assert (skipped.returncode, "apt-get install chromium" in skipped.stdout) == (0, True)
    assert pytest_on(source, tmp_path, "--no-skips", "--group=installed").returncode == 1


def test_ci_runs_every_group_and_contributing_explains_it():
    in_ci = " ".join(re.findall(r"^(?:GATE|WAITING|COMPUTING|OTHERS)=\((.*)\)", (ROOT / ".ci/run").read_text(), re.M))
    explained = re.findall(r"^\| `([\w-]+)` \|", (ROOT / "CONTRIBUTING.md").read_text(), re.M)
    assert {*GROUPS} <= {*in_ci.split()}
    assert sorted(explained) == sorted(in_ci.split())
