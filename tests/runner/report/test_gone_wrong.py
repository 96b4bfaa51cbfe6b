"""A table shows a loss that has blown up, and a tuned value at the edge of its search."""

import json
import math

import pytest
from sweep_runs import write

from distsgd.runner.commands.running import launch, prepare, report
from distsgd.runner.report import curves, formats, frames, tables
from distsgd.runner.request.parsing import parse
from distsgd.runner.runs.finding import find_runs, without_trials
from distsgd.runner.runs.run import write_summary

REGRESSION = {"own_loss": "torch.nn.MSELoss", "judged_by": "loss"}


@pytest.mark.parametrize(
    ("losses", "keys", "step"),
    [
        ((2, 50, 1e9, 1e19), {}, 33),
        ((1e7, 1e7, 1e7, 1e7), {}, 11),
        ((2, 1e5, 1e3, 1), {}, None),
        ((300, 2000, 3000, 2000), {}, None),
        ((1e10, 1e9, 1e9, 1e9), REGRESSION, None),
        ((1e10, 1e9, 1e12, 1e14), REGRESSION, 44),
        ((1e19, 1e19, 1e19, 1e19), REGRESSION, 11),
    ],
)
def test_a_loss_that_ends_blown_up_has_diverged(tmp_path, losses, keys, step):
    folder = write(tmp_path, losses=losses, **keys)
    [run] = find_runs(tmp_path)
    assert run.values["diverged_at"] == step
    table = tables.comparison(frames.summaries([run]), values=["loss"])
    assert ("diverged" in table.texts()[0]) == (step is not None)
    assert next((row["step"] for row in curves.scored_evaluations(run)[0] if math.isnan(row["loss"])), None) == step
    write_summary(folder, run.summary)
    assert json.loads((folder / "summary.json").read_text())["diverged_at"] == step


@pytest.mark.parametrize(("search", "is_marked"), [("tuning.start=1e-4 tuning.most_rates=3", True), ("", False)])
def test_a_rate_at_the_edge_of_its_search_is_marked(tmp_path, capsys, search, is_marked):
    line = "algorithm=dpsgd problem=quadratic nodes=4 steps=20 launcher=simulated lr=tune"
    plan = prepare(parse([*f"{line} {search}".split(), f"results_dir={tmp_path}"]))
    report(plan, launch(plan))
    assert ("0.0002 (edge)" in capsys.readouterr().out) == is_marked
    frame = frames.summaries(without_trials(find_runs(tmp_path)))
    for table in (tables.comparison(frame), tables.pivot(frame, "method", "nodes")):
        assert any(text.endswith("(edge)") for text in table.texts()[0]) == is_marked
        assert ("(edge)" in formats.latex(table)) == ("at_edge" in formats.csv_text(table)) == is_marked
