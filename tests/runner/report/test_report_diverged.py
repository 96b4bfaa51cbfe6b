"""Every report marks a diverged run, and no mean includes its accuracy."""

from __future__ import annotations

import json
import math
from pathlib import Path

import pytest
from fake_runs import make_summary, write_run

from distsgd.runner.commands import waiting
from distsgd.runner.launchers.launch import outcome
from distsgd.runner.report import frames, tables
from distsgd.runner.report.curves import mean_curves
from distsgd.runner.report.formats import json_text, markdown
from distsgd.runner.report.frames import summaries
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.runs.run import Run

SCORES = ("loss_mean_model", "consensus_distance", "consensus_distance_max")


@pytest.fixture(params=["told", "older"])
def runs(tmp_path: Path, request: pytest.FixtureRequest) -> list[Run]:
    """Write three seeds of sgp. One diverges after 4 of 10 epochs, which older summaries do not record."""
    for seed in range(3):
        folder = write_run(tmp_path, identity=f"sgp{seed}", seed=seed, top1_mean_model=0.9)
        if seed == 2:
            path = folder / "evaluations.jsonl"
            rows = [json.loads(line) for line in path.read_text().splitlines()]
            for row in rows[4:]:
                row |= dict.fromkeys(SCORES) | {"top1_mean_model": 0.1}
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
            summary = json.loads((folder / "summary.json").read_text()) | dict.fromkeys(SCORES)
            summary |= {"top1_mean_model": 0.1} | ({"diverged_at": 55} if request.param == "told" else {})
            (folder / "summary.json").write_text(json.dumps(summary))
    return find_runs(tmp_path)


def test_a_list_tells_when(runs):
    lines = markdown(tables.run_list(runs)).splitlines()
    [line] = [line for line in lines if "sgp2" in line]
    assert "diverged at step 55" in line
    assert sum("diverged" in line for line in lines) == 1


def test_a_mean_with_one_of_them_is_none(runs):
    table = tables.comparison(frames.summaries(runs), values=["top1", "epoch_time_s"])
    assert "diverged" in table.texts()[0]
    assert "10.00" not in markdown(table)
    assert any("1 of 3 runs (sgp seed 2 at step 55)" in note for note in table.notes)
    [row] = json.loads(json_text(table))["rows"]
    assert row["top1"]["mean"] is None
    assert row["epoch_time_s"]["n"] == 3  # the time of a diverged run still counts


def test_nor_is_its_loss_left_out_of_one(runs):
    [row] = tables.comparison(frames.summaries(runs), values=["loss"]).texts()
    assert row[-2:] == ["diverged", "1 of 3 diverged"]


def test_where_all_have_diverged_the_accuracy_still_says_so(runs):
    lost = [run for run in runs if run.values["diverged_at"] is not None]
    assert "diverged" in tables.comparison(frames.summaries(lost)).texts()[0]


def test_the_others_can_be_asked_for(runs, tmp_path):
    others = find_runs(tmp_path, where=["diverged_at=null"])
    table = tables.comparison(frames.summaries(others), values=["top1"])
    assert [cell.n for cell in table.rows[0]][-1] == 2
    assert table.texts()[0][-1].startswith("90.00")


def test_its_curve_ends_where_it_diverged(runs):
    [curve], problems = mean_curves(summaries(runs), ["method"], "top1")
    assert not problems
    assert curve.diverged == 1
    assert [math.isnan(value) for value in curve.mean] == [False] * 4 + [True] * 6


def test_the_last_line_of_a_run_and_of_a_wait():
    told = make_summary(diverged_at=12, top1_mean_model=0.1)
    assert outcome(told).startswith("diverged at step 12  ")
    assert "top-1" not in outcome(told)
    assert waiting.words({"status": "finished", "top1": math.nan}) == "finished, diverged"


def test_a_time_that_is_not_known_is_shown_as_such(tmp_path):
    unknown = {"epoch_time_s": None, "iteration_time_s": None}
    assert all(fact in outcome(make_summary(**unknown)) for fact in ("per epoch not known", "110", "warm-up"))
    for seed in range(2):
        folder = write_run(tmp_path, identity=f"sgp{seed}", seed=seed)
        path = folder / "summary.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | unknown))
    runs = find_runs(tmp_path)
    assert "–" in markdown(tables.run_list(runs))
    table = tables.comparison(frames.summaries(runs), values=["top1", "epoch_time_s", "samples_per_s", "speedup"])
    assert table.texts()[0][-3:] == ["–", "–", "–"]
