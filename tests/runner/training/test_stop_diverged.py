"""evaluation.stop_diverged ends diverged runs early on every runtime, and leaves other runs unchanged."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import torch
from harness import SMALL, configure, run_processes

from distsgd.runner.settings.identity import identity
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.train import train

CPU = torch.device("cpu")
PER_EPOCH, PLANNED = 4, 12


def composed(method: str, *overrides: str, decay: float = 1e30) -> Config:
    """Configure a run. The default weight decay makes its parameters overflow."""
    size = ("nodes=2", "gpus_per_node=1", "dataset.train_samples=64", "dataset.test_samples=40", "epochs=3")
    rate = ("optimizer.lr=0.1", f"optimizer.weight_decay={decay}")
    return configure(f"algorithm={method}", *SMALL, *size, *rate, "evaluation.every=1", *overrides)


def virtual(folder: Path, *arguments: str, **settings: float) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    folder.mkdir()
    simulate(composed(*arguments, "launcher=simulated", **settings), folder, CPU)
    return come_of(folder)


def trained(config: Config, folder: str) -> None:
    train(config, Path(folder), CPU)


def come_of(folder: Path) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    rows = [json.loads(line) for line in (folder / "evaluations.jsonl").read_text().splitlines()]
    return json.loads((folder / "summary.json").read_text()), rows


@pytest.mark.parametrize("method", ["osgp", "local_sgd", "gossip_pull"])
def test_on_the_virtual_cluster(tmp_path, method):
    summary, rows = virtual(tmp_path / "stops", method, "evaluation.stop_diverged=true")
    whole, every = virtual(tmp_path / "whole", method)
    assert [row["step"] for row in rows] == [0, PER_EPOCH]
    assert rows[1]["loss_mean_model"] is every[1]["loss_mean_model"] is None
    assert PER_EPOCH <= summary["iterations"] < whole["iterations"] == PLANNED
    assert 0 < summary["diverged_at"] <= PER_EPOCH


@pytest.mark.multiproc
@pytest.mark.parametrize(("method", "processes"), [("osgp", 2), ("async_sgd", 3)])
def test_on_processes(tmp_path, method, processes):
    run_processes(trained, processes, composed(method, "evaluation.stop_diverged=true"), str(tmp_path))
    summary, rows = come_of(tmp_path)
    assert 0 < summary["diverged_at"] <= summary["iterations"] < PLANNED
    assert rows[-1]["loss_mean_model"] is None


def test_a_sound_run_has_the_same_numbers(tmp_path):
    stops = virtual(tmp_path / "stops", "sgp", "evaluation.stop_diverged=true", decay=0)[1]
    assert stops == virtual(tmp_path / "whole", "sgp", decay=0)[1]
    assert len(stops) == 1 + PLANNED // PER_EPOCH


def test_identities_stay_without_it():
    config = composed("sgp")
    assert identity(config) != identity(composed("sgp", "evaluation.stop_diverged=true"))
    with_it = identity(config)
    del config["evaluation"]["stop_diverged"]
    assert identity(config) == with_it
