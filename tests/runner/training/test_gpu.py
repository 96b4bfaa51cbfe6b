"""The CUDA paths: NCCL with one worker per GPU, and several workers on one GPU staged through the host."""

from __future__ import annotations

import gc
import json
import subprocess
import sys
from collections import deque
from pathlib import Path

import pytest
import torch
from harness import configure, run_processes

from distsgd.runner.settings.schema import Config
from distsgd.runner.training.components import assemble

pytestmark = [
    pytest.mark.gpu,
    pytest.mark.multiproc,
    pytest.mark.skipif(not torch.cuda.is_available(), reason="torch sees no CUDA device"),
]


def summary(folder: Path, *overrides: str) -> dict[str, object]:
    command = [str(Path(sys.executable).with_name("run-experiment")), *overrides, f"results_dir={folder}", "epochs=3"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    [path] = folder.glob("runs/*/*/summary.json")
    content: dict[str, object] = json.loads(path.read_text())
    return content


@pytest.mark.parametrize("algorithm", ["allreduce", "sgp"])
def test_one_worker_on_nccl(tmp_path: Path, algorithm: str) -> None:
    topology = [] if algorithm == "allreduce" else ["topology=one_peer_exponential"]
    result = summary(tmp_path, f"algorithm={algorithm}", *topology, "nodes=1", "device=cuda")
    assert (result["device"], result["backend"]) == ("cuda", "nccl")


@pytest.mark.parametrize("method", [["algorithm=allreduce"], ["algorithm=sgp"], ["algorithm=dpsgd"]])
def test_workers_that_share_a_gpu_agree_with_the_cpu(tmp_path: Path, method: list[str]) -> None:
    common = [*method, "nodes=2", "backend=gloo", "problem.dtype=float64"]
    on_gpu = summary(tmp_path / "gpu", *common, "device=cuda")
    on_cpu = summary(tmp_path / "cpu", *common, "device=cpu")
    assert on_gpu["bytes_sent"] == on_cpu["bytes_sent"]
    assert on_gpu["loss_mean_model"] == pytest.approx(on_cpu["loss_mean_model"], rel=1e-6)


@pytest.mark.parametrize("typed", ["algorithm=diloco", "algorithm=streaming_diloco compression=int4"])
def test_offload_changes_no_result(tmp_path: Path, typed: str) -> None:
    common = [*typed.split(), "nodes=2", "backend=gloo", "device=cuda", "precision=float32"]
    plain, offloaded = (summary(tmp_path / each, *common, f"offload={each}") for each in ("false", "true"))
    assert plain["loss_mean_model"] == offloaded["loss_mean_model"]


def peak_with_offload(config: Config) -> float:
    """Return the most GPU memory that a run took, in multiples of its model."""
    for _ in range(2):  # the first run allocates cuBLAS's workspaces
        gc.collect()
        torch.cuda.reset_peak_memory_stats()
        before, parts = torch.cuda.memory_allocated(), assemble(config, torch.device("cuda", 0))
        deque(parts.iterates(), maxlen=0)
        parts.worker.close()
        peak = (torch.cuda.max_memory_allocated() - before) / parts.problem.nbytes
        del parts
    return peak


def test_with_offload_diloco_needs_hardly_more_gpu_memory_than_adamw() -> None:
    typed = "algorithm=diloco algorithm.period=2 optimizer=adamw steps=5 batch_size=2 offload=true launcher=local"
    config = configure(*typed.split(), f"model.hidden={[1024] * 32}", "nodes=2", "backend=gloo", "device=cuda")
    assert max(run_processes(peak_with_offload, 2, config, fresh=True)) <= 4.3


@pytest.mark.skipif(torch.cuda.device_count() < 2, reason="needs two CUDA devices")
def test_two_workers_on_nccl(tmp_path: Path) -> None:
    result = summary(tmp_path, "algorithm=sgp", "nodes=2", "device=cuda")
    assert result["backend"] == "nccl"
