"""Test how a bug fix that changes results affects earlier and later runs."""

from __future__ import annotations

import pytest
from fake_runs import write_run
from harness import configure

from distsgd.runner.report import frames, tables
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.settings import corrections
from distsgd.runner.settings.corrections import Correction, uses
from distsgd.runner.settings.identity import identity

DECAY = Correction(
    "dpsgd_weight_decay",
    "D-PSGD left weight decay out",
    lambda config: uses(config, "distsgd.algorithms.dpsgd.DPSGD") and bool(config["optimizer"].get("weight_decay")),
)


@pytest.fixture
def corrected(monkeypatch):
    monkeypatch.setattr(corrections, "CORRECTIONS", (DECAY,))


@pytest.mark.parametrize(
    ("run", "concerned"),
    [
        (("algorithm=dpsgd",), True),
        (("algorithm=dpsgd", "optimizer.weight_decay=0"), False),
        (("algorithm=sgp",), False),
    ],
)
def test_only_the_runs_that_a_correction_concerns_are_others(monkeypatch, run, concerned):
    before = configure(*run)
    monkeypatch.setattr(corrections, "CORRECTIONS", (DECAY,))
    after = configure(*run)
    assert after.get("corrections") == (["dpsgd_weight_decay"] if concerned else None)
    assert (identity(after) != identity(before)) is concerned
    assert identity(after).startswith(identity(before))  # so that the earlier run is found


def test_a_method_inside_another_is_found():
    assert uses(configure("algorithm=allreduce_then_sgp"), "distsgd.algorithms.sgp.SGP")


def test_runs_from_before_a_correction_are_shown_and_never_averaged_with_those_since(tmp_path):
    for seed in range(3):
        write_run(tmp_path, identity=f"00{seed}", seed=seed, top1_mean_model=0.5)
        write_run(tmp_path, identity=f"00{seed}-1", seed=seed, top1_mean_model=0.9, corrections="decay")
        write_run(tmp_path, identity=f"99{seed}", seed=seed, algorithm="allreduce")
    runs = find_runs(tmp_path)
    frame = frames.summaries(runs)
    for by in (None, ["method"]):
        made = tables.comparison(frame, by=by, values=["top1"])
        assert [(row[-2].value, row[-1].value) for row in made.rows if row[0].value == "sgp"] == [(3, 0.9), (3, 0.5)]
        assert "before correction decay" in [cell.value for row in made.rows for cell in row]
    listed = tables.run_list(runs)
    place = [column.key for column in listed.columns].index("provenance")
    assert [row[place].value for row in listed.rows].count("before correction decay") == 3
