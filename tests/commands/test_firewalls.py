"""Machines behind firewalls and NATs train together, and each is killed once. scripts/firewalls.py checks the rest."""

import itertools
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from commandline import environment
from networks import internet

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SCRIPT = Path(internet.__file__).parents[1] / "firewalls.py"


def train(case):
    command = [sys.executable, SCRIPT, "--place", case[0], "--program", case[1]]
    return subprocess.run(command, env=environment(), capture_output=True, text=True)


@pytest.mark.needs("minio", "firewall")
def test_all_end_with_the_same_weights_over_one_open_port_and_over_none():
    if problem := internet.missing():
        pytest.skip(problem)
    with ThreadPoolExecutor(4) as pool:  # they mostly wait
        for done in pool.map(train, itertools.product(["tcp", "bucket"], ["loop", "run-experiment"])):
            assert done.returncode == 0, done.stderr
