"""A pytest plugin that gives each test a time limit. Past it, the test fails with the stacks of all its processes.

pytest-timeout would neither show nor end the processes that a test has started.
"""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from quick_start import stack_dumps

TESTS = Path(__file__).parent
SLOW_FACTOR = 3


def pytest_addoption(parser):
    explained = f"seconds that a test may take, {SLOW_FACTOR} times as many if it is slow; 0 for no limit"
    parser.addoption("--time-limit", type=float, default=240, help=explained)


def pytest_configure(config):
    config.pluginmanager.register(TimeLimit(config.option.time_limit))


class TimeLimit:
    def __init__(self, limit_s):
        self.limit_s = limit_s
        descriptor, os.environ[stack_dumps.FILE] = tempfile.mkstemp(prefix="stacks-")
        os.close(descriptor)
        self.file = Path(os.environ[stack_dumps.FILE])
        command = [sys.executable, TESTS / "watchdog.py", str(os.getpid()), str(limit_s / 4)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.watchdog = subprocess.Popen(command, **pipes, bufsize=0, start_new_session=True)  # safe from Ctrl-C
        paths = [*filter(None, [os.environ.get("PYTHONPATH")]), str(TESTS / "quick_start")]
        os.environ["PYTHONPATH"] = os.pathsep.join(paths)
        os.register_at_fork(after_in_child=self.watchdog.stdin.close)  # so that it closes when this process ends
        stack_dumps.listen()
        signal.signal(signal.SIGRTMAX, self.fail)  # distsgd itself uses SIGALRM

    def allow(self, seconds, name):
        self.watchdog.stdin.write(f"{seconds} {name!a}\n".encode())

    def fail(self, *_):
        self.watchdog.stdout.readline()
        pytest.fail(self.file.read_text(), pytrace=False)

    def abort(self, *_):
        self.watchdog.stdout.readline()
        print(self.file.read_text(), file=sys.stderr, flush=True)
        os._exit(1)

    @pytest.hookimpl(wrapper=True)
    def pytest_collection(self):
        self.allow(max(self.limit_s, 600), "collecting the tests")
        try:
            return (yield)
        finally:
            self.allow(0, "")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        self.allow(self.limit_s * (SLOW_FACTOR if item.get_closest_marker("slow") else 1), item.nodeid)
        try:
            return (yield)
        finally:
            self.allow(0, "")

    def pytest_enter_pdb(self):
        self.allow(0, "")

    def pytest_unconfigure(self, config):
        signal.signal(signal.SIGRTMAX, self.abort)
        if not hasattr(config, "workerinput"):  # an idle worker of xdist waits for the others, and is then ended
            self.allow(self.limit_s, "leaving Python")
