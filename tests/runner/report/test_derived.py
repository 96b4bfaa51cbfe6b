"""Values computed from several runs: shared settings, speed-up, and the time to a target accuracy."""

from __future__ import annotations

import csv
import json
import math
import re
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from distsgd.runner.experiments import app
from distsgd.runner.report.curves import mean_height, time_to, top1_curve
from distsgd.runner.report.derived import share_settings, with_scaling
from distsgd.runner.report.provenance import with_provenance
from distsgd.runner.runs.order import natural_order
from distsgd.runner.runs.run import Run


def test_only_what_differs_stays_in_settings() -> None:
    rows = [{"settings": text} for text in ("a=1, b=[1,2], c=3", "a=1, b=[1,2]", "a=1, b=[1,2], d=4")]
    shared = share_settings(rows)
    assert [row["settings"] for row in shared] == ["c=3", "", "d=4"]
    assert {row["shared_settings"] for row in shared} == {"a=1, b=[1,2]"}
    assert share_settings([]) == []
    assert share_settings([{"settings": None}]) == [{"settings": "", "shared_settings": ""}]


def test_numbers_inside_of_names_count() -> None:
    ordered = [None, 7, "allreduce", "hier_avg (K1=4)", "hier_avg (K1=16)", "k_avg", "lr=1e-05", "lr=0.01", "sgp"]
    for names in (ordered[::-1], ordered[4:] + ordered[:4]):
        assert sorted(names, key=natural_order) == ordered


def test_speed_up_is_over_the_fewest_workers_of_the_same_series() -> None:
    rows: list[dict[str, Any]] = [
        {"method": "a", "workers": 4, "global_batch_size": 32, "iteration_time_s": 1.0},
        {"method": "a", "workers": 4, "global_batch_size": 32, "iteration_time_s": 0.5},
        {"method": "a", "workers": 8, "global_batch_size": 64, "iteration_time_s": 1.0},
        {"method": "b", "workers": 8, "global_batch_size": 64, "iteration_time_s": 2.0},
        {"method": "b", "workers": 16, "global_batch_size": 128, "iteration_time_s": None},
    ]
    frame = with_scaling(rows, ["method", "missing"])
    keys = "samples_per_s", "speedup", "scaling_efficiency"
    rates, speedups, efficiencies = ([row[key] for row in frame] for key in keys)
    # Throughput is 32 and 64 images per second with 4 workers (mean 48), and 64 with 8 workers.
    assert rates[:4] == [32, 64, 64, 32]
    assert speedups[:3] == pytest.approx([32 / 48, 64 / 48, 64 / 48])
    assert efficiencies[:3] == pytest.approx([32 / 48, 64 / 48, 64 / 48 / 2])
    assert speedups[3:] == [None, None]  # one has a single size, the other has no time


def run(folder: Path, identity: str, evaluations: list[tuple[float, float, float | None]]) -> Run:
    place = folder / "runs/demo" / identity
    place.mkdir(parents=True)
    lines = [json.dumps({"epoch": e, "time_s": t, "top1_mean_model": v}) for e, t, v in evaluations]
    (place / "evaluations.jsonl").write_text("\n".join(lines))
    summary = {
        "algorithm": "sgp",
        "dataset": "digits",
        "workers": 4,
        "seed": len(identity),
        "evaluated_model": "mean",
        "training_time_s": 30.0,
        "epochs": evaluations[-1][0],
        "bytes_sent": 900,
    }
    (place / "summary.json").write_text(json.dumps(summary))
    return Run(place, "demo", "finished", {}, summary)


def test_the_first_time_counts(tmp_path: Path) -> None:
    one = run(tmp_path, "a", [(1, 10.0, 0.5), (2, 20.0, 0.8), (3, 30.0, 0.7)])
    assert time_to(top1_curve(one)[0], 0.5) == 10.0
    assert time_to(top1_curve(one)[0], 0.6) == time_to(top1_curve(one)[0], 0.8) == 20.0
    assert time_to(top1_curve(one)[0], 0.81) == math.inf
    assert mean_height(top1_curve(one)[0]) == pytest.approx(
        (5 + 6.5 + 7.5) / 30
    )  # flat until the first evaluation, then linear
    assert mean_height(top1_curve(one)[0], part=0.5) == pytest.approx((5 + 5 * (0.5 + 0.65) / 2) / 15)
    assert mean_height(top1_curve(one)[0], part=0.1) == 0.5
    unreadable = run(tmp_path, "b", [(1, 10.0, None)])
    assert time_to(top1_curve(unreadable)[0], 0.5) is None
    assert mean_height(top1_curve(unreadable)[0]) is None


def test_time_to_a_target_is_a_column(tmp_path: Path) -> None:
    run(tmp_path, "a", [(1, 10.0, 0.5), (2, 20.0, 0.8)])
    run(tmp_path, "bb", [(1, 20.0, 0.5), (2, 40.0, 0.9)])
    command = ["table", "--results-dir", str(tmp_path), "--format", "markdown", "--target"]
    done = CliRunner().invoke(app, [*command, "0.8"])
    assert "30.0 ± 14.1 |" in done.stdout
    assert "Target: a top-1 of 80 %" in done.stdout
    assert "never" in CliRunner().invoke(app, [*command, "0.85"]).stdout
    refused = CliRunner().invoke(app, [*command, "80"])
    assert refused.exit_code == 2
    assert re.search(r"--target 80: .*0\.8", refused.output)
    assert "time to target" in CliRunner().invoke(app, [*command, "0.8", "--values", "top1"]).stdout
    refused = CliRunner().invoke(app, [*command[:-1], "--values", "time_to_target_s"])
    assert re.search("--values time_to_target_s: .*--target", refused.output)


def test_bytes_to_a_target_are_those_of_that_evaluation(tmp_path: Path) -> None:
    place = run(tmp_path, "a", [(1, 10.0, 0.5), (2, 20.0, 0.8), (3, 30.0, 0.9)]).folder
    command = ["table", "--results-dir", str(tmp_path), "--format", "csv", "--values", "bytes_to_target", "--target"]

    def sent(target: str) -> str:
        [row] = csv.DictReader(CliRunner().invoke(app, [*command, target]).stdout.splitlines())
        return row["bytes_to_target_mean"]

    assert sent("0.6") == "600.0"  # older runs stored only the total, which is spread over the epochs
    rows = [json.loads(line) for line in (place / "evaluations.jsonl").read_text().splitlines()]
    (place / "evaluations.jsonl").write_text(
        "\n".join(json.dumps(row | {"bytes_sent": sent}) for row, sent in zip(rows, (700, 800, 900), strict=True))
    )
    assert sent("0.6") == "800.0"
    assert sent("0.95") == "inf"


def test_a_correction_of_one_text_says_nothing_about_another():
    rows = [
        {"data": "wiki", "corrections": "text_split, sampled_evaluation"},
        {"data": "wiki", "corrections": "text_split"},
        {"data": "wiki", "corrections": "sampled_evaluation"},
        {"data": "poems"},
    ]
    told = [row["provenance"] for row in with_provenance(rows)]
    assert told == [
        "data wiki",
        "evaluated on all held-out text, data wiki",
        "before correction text_split, data wiki",
        "data poems",
    ]
