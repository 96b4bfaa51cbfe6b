"""Machines behind firewalls and NATs train together, and each is killed once. The script checks the rest."""

import itertools
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from commandline import TESTS, environment
from networks import internet

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SCRIPT = TESTS / "firewalled/three_machines.py"


def train(case):
    command = [sys.executable, SCRIPT, *case]
    paths = f"{TESTS.parent}:{TESTS}:{TESTS / 'quick_start'}:{TESTS.parent / 'scripts'}"
    return subprocess.run(command, env=environment(PYTHONPATH=paths), capture_output=True, text=True)


@pytest.mark.needs("minio", "firewall")
def test_all_end_with_the_same_weights_over_one_open_port_and_over_none():
    if problem := internet.missing():
        pytest.skip(problem)
    with ThreadPoolExecutor(4) as pool:  # they mostly wait
        for done in pool.map(train, itertools.product(["tcp", "bucket"], ["loop", "run-experiment"])):
            assert done.returncode == 0, done.stderr
