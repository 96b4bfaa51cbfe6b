"""Images or tokens per second and MFU, in summaries, tables, the status and the last line of a run."""

import json

import pytest
import torch
from harness import configure, pretend_a100s

from distsgd.runner.commands import status
from distsgd.runner.launchers.launch import outcome
from distsgd.runner.report import frames, tables
from distsgd.runner.runs import run as runs
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.throughput import SPEEDS, peak_flops, rates_of
from distsgd.runner.settings.config import freeze
from distsgd.runner.training import summary as summaries

A100 = "NVIDIA A100-SXM4-40GB"
TEXT = ("dataset=shakespeare", "dataset.length=16", "model=gpt", "model.layers=1", "model.width=8")


@pytest.fixture
def on_gpus(monkeypatch):
    pretend_a100s(monkeypatch, 2)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda: A100)


def summary_of(config, step_s=0.5):
    totals = torch.tensor([[10.0, step_s, 20, 8.0, 1.0, 1.0, 100, 0.0, float("inf")]])
    return summaries.summarise(config, totals, {"top1_mean_model": 0.5, "loss_mean_model": 1.0}, per_epoch=10_000)


def read(folder):
    return runs.read(folder, folder.parent.name, {path.name for path in folder.iterdir()})


def stored(tmp_path, summary):
    (folder := tmp_path / "runs/allreduce" / summary["identity"]).mkdir(parents=True)
    RunFolder(folder).summary_file.write_text(json.dumps(summary))
    return read(folder)


@pytest.mark.usefixtures("on_gpus")
def test_a_summary_has_the_rates_and_the_share_of_the_peak():
    config = configure(*TEXT, "nodes=2", "batch_size=4", "steps=20")
    summary = summary_of(config)
    assert (summary["tokens_per_s"], summary["tokens_per_s_per_gpu"]) == (2 * 4 * 16 / 0.5, 4 * 16 / 0.5)
    assert summary["mfu"] == pytest.approx(config.flops_per_sample * 4 / 0.5 / 312e12)
    assert (summary["gpu"], summary["precision"]) == (A100, "bfloat16")
    assert "256 tokens/s (128 per GPU, MFU" in outcome(summary)


@pytest.mark.parametrize("typed", [TEXT, ()])
def test_an_earlier_summary_gives_the_same_rates(typed):
    summary = summary_of(configure(*typed, "device=cpu", "nodes=2", "steps=20"))
    rates = {key: summary.pop(key) for key in SPEEDS if key in summary}
    assert len(rates) == 2
    assert rates_of(summary) == pytest.approx(rates)


@pytest.mark.usefixtures("on_gpus")
def test_a_table_of_gpu_runs_has_the_speed_and_names_the_precision_if_it_differs(tmp_path):
    fast, exact = (summary_of(configure("nodes=2", f"precision={name}")) for name in ("auto", "float32"))
    del exact["precision"]  # as an earlier version wrote it
    fast, exact = stored(tmp_path, fast), stored(tmp_path, exact)
    alone, both = (tables.comparison(frames.summaries(each)) for each in ([fast], [fast, exact]))
    assert {"images_per_s", "images_per_s_per_gpu", "mfu"} <= {column.key for column in alone.columns}
    assert "bfloat16" in alone.title
    assert [column.key for column in both.columns[:3]] == ["method", "workers", "precision"]
    assert [row[2].value for row in both.rows] == ["bfloat16", "float32"]


@pytest.mark.usefixtures("on_gpus")
def test_the_status_of_a_running_job_has_its_speed(tmp_path):
    files = RunFolder(tmp_path)
    files.config_file.write_text(freeze(configure("nodes=2", "batch_size=8")))
    files.attempts_file.write_text(json.dumps({"begun": 1, "gpu": "NVIDIA GeForce GTX 1080"}))
    rows = [{"clock": "wall", "step": n, "epoch": n / 90, "samples": 16 * n, "time_s": n / 10} for n in (10, 20)]
    files.rows_file(0).write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    [row] = status.describe([runs.Run(tmp_path, "allreduce", "running")], {})
    assert row["speed"].startswith("160 images/s (80 per GPU, ")
    assert "TFLOP/s" in row["speed"]  # the peak of this GPU is unknown


@pytest.mark.parametrize(
    ("name", "tflops"),
    [
        ("NVIDIA H100 80GB HBM3", 989),
        ("NVIDIA H100 PCIe", 756),
        ("Tesla V100-PCIE-16GB", 112),
        ("NVIDIA A10G", 70),
        ("NVIDIA L40S", 362),
        ("NVIDIA A100-SXM4-40GB MIG 3g.20gb", None),
        ("NVIDIA T400", None),
    ],
)
def test_a_gpu_is_known_by_whole_words(name, tflops):
    assert peak_flops(name) == (tflops and tflops * 1e12)
