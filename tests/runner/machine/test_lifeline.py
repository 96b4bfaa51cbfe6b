"""A process can end together with another one, also on a Python without `os.pidfd_open`, such as conda's."""

import subprocess
import sys

import pytest

from distsgd.runner.machine.lifeline import die_with

FOLLOWER = """
import os, subprocess, time
vars(os).pop("pidfd_open", None)
from distsgd.runner.machine.lifeline import die_with
other = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
die_with(other.pid)
print("watching", flush=True)
other.stdin.close()
time.sleep(100)
"""


def test_a_process_ends_with_the_one_that_it_watches():
    done = subprocess.run([sys.executable, "-c", FOLLOWER], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (1, "watching\n", "")


def test_a_process_that_has_ended_cannot_be_watched():
    with subprocess.Popen(["true"]) as ended:
        pass
    with pytest.raises(ProcessLookupError):
        die_with(ended.pid)
