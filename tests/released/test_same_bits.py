"""Work in place and in pieces gives the bits that the third release computed with whole vectors."""

import json
import subprocess
import sys

import long_vectors
import pytest
from rank_pool import run_processes
from releases import EIGHTH, FIFTH, FOURTH, SEVENTH, SIXTH, THIRD, unpack


@pytest.mark.multiproc
@pytest.mark.slow
@pytest.mark.parametrize("commit", [THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_long_float32_model_gets_the_bits_of_the_release(commit, tmp_path):
    release = unpack(commit, tmp_path / "release") | {"GLOO_SOCKET_IFNAME": "lo"}
    command = [sys.executable, long_vectors.__file__]
    printed = subprocess.run(command, cwd=tmp_path, env=release, check=True, timeout=600, stdout=subprocess.PIPE).stdout
    expected = json.loads(printed)
    assert len({*expected}) == len(long_vectors.METHODS)
    assert run_processes(long_vectors.checksums, 3) == [expected] * 3
