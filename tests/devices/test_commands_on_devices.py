"""The commands as a user types them on a machine with two GPUs."""

import subprocess
import sys
from pathlib import Path

import pytest
import stand_in
from commandline import TESTS, environment

from distsgd.runner.commands import gpu_numbers
from distsgd.runner.runs.folder import RunFolder

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]


def with_two_gpus(*command, cwd):
    command = [sys.executable, Path(stand_in.__file__).parent, "cuda:2", sys.executable, *command]
    done = subprocess.run(command, cwd=cwd, env=environment(), capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_run_experiment_finds_the_gpus_and_saves_the_model_of_cpus(tmp_path):
    typed = "-m device=auto,cpu algorithm=diloco algorithm.period=2 compression=int8 nodes=2 steps=5"
    typed += " model.hidden=[16] precision=float32 save_model=true results_dir=."
    with_two_gpus(Path(sys.executable).with_name("run-experiment"), *typed.split(), cwd=tmp_path)
    runs = [*map(RunFolder, tmp_path.glob("runs/*/*"))]
    assert {(run.summary()["device"], run.summary()["backend"]) for run in runs} == {("cuda", "nccl"), ("cpu", "gloo")}
    assert len({(run.path / "model.safetensors").read_bytes() for run in runs}) == 1


def test_the_benchmark_passes_and_so_does_the_doctor_that_it_calls(tmp_path):
    first, *lines, _ = with_two_gpus(TESTS.parent / "scripts/benchmark_gpu.py", "--tiny", cwd=tmp_path).splitlines()
    assert first.endswith("2 x stand-in")
    assert f"; {len(gpu_numbers.methods())} methods agree" in lines[0]
    subjects = [line.removeprefix("ok").strip().partition(":")[0] for line in lines]
    speeds, offloading = [*["ResNet-20"] * 2, *["tiny GPT"] * 2], ["offload=false", "offload=true", "offload"]
    assert subjects == ["experiments doctor", "allreduce", "sgp", *["crops"] * 2, *speeds, *offloading]
    assert "the GPU holds at most" in lines[-2]


def test_the_gpus_share_a_simulated_sweep(tmp_path):
    (tmp_path / "mine.py").write_text(
        "import os\n"
        "from distsgd.algorithms.allreduce import AllReduce\n"
        "class Telling(AllReduce):\n"
        "    def begin(self, worker, x):\n"
        "        print('on', x.device, os.environ.get('CUDA_DEVICE_MAX_CONNECTIONS'))\n"
        "        return super().begin(worker, x)\n"
    )
    typed = "-m launcher=simulated algorithm=mine:Telling nodes=2 gpus_per_node=1 steps=3 seed=0,1,2,3 results_dir=."
    shown = with_two_gpus(Path(sys.executable).with_name("run-experiment"), *typed.split(), cwd=tmp_path)
    assert "stacked engine, graphs backend; " in shown
    logs = [path.read_text().splitlines()[-1] for path in tmp_path.glob("runs/*/*/log/rank-00000.log")]
    assert sorted(logs) == ["on cuda:0 32"] * 2 + ["on cuda:1 32"] * 2
