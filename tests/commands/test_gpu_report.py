"""scripts/benchmark_gpu.py must work at the first try on a user's GPU, so it is rehearsed on the CPU."""

import subprocess
import sys

import pytest
from commandline import environment

from distsgd.runner.settings.config import conf_dir


@pytest.mark.slow
@pytest.mark.multiproc
def test_the_report_has_a_line_for_each_check(tmp_path):
    command = [sys.executable, str(conf_dir().parent / "scripts/benchmark_gpu.py"), "--device", "cpu"]
    done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    subjects = [line.removeprefix("ok").strip().partition(":")[0] for line in done.stdout.splitlines()[1:-1]]
    speeds, offloading = [*["ResNet-20"] * 2, *["tiny GPT"] * 2], ["offload=false", "offload=true", "offload"]
    assert subjects == ["experiments doctor", "allreduce", "sgp", *["crops"] * 2, *speeds, *offloading]
