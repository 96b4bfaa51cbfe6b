"""Comparisons and grids have the right rows, columns, order and notes."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from fake_runs import finished, write_run
from refusals import refused

from distsgd.runner.report import figures, frames, tables
from distsgd.runner.report.formats import Cell, json_text, markdown
from distsgd.runner.runs.finding import find_runs


def test_a_note_says_that_methods_use_different_optimizers(tmp_path: Path) -> None:
    chosen = {"allreduce": "sgd", "sgp": "sgd", "sasgd": "plain_sgd", "diloco": "inner_adamw"}
    for algorithm, optimizer in chosen.items():
        write_run(tmp_path, identity=algorithm, algorithm=algorithm, optimizer=optimizer, epochs=2)
    runs = find_runs(tmp_path)
    note = "The methods use different optimizers (AdamW, SGD); set optimizer=sgd to use one for all."
    for by in (None, ["method"]):
        assert note in tables.comparison(frames.summaries(runs), by).notes
    for x, ends in (("epoch", False), ("time", True)):
        figure, _, _ = figures.draw(runs, x=x, y=None, by=None, ends=ends)
        assert note in " ".join(figure.legends[0].get_title().get_text().split())
    alike = frames.summaries(run for run in runs if run.identity != "diloco")
    assert frames.optimizers_note(alike) == []  # both are SGD
    write_run(tmp_path, identity="other", algorithm="diloco", optimizer="sgd", epochs=2)
    both = frames.summaries(find_runs(tmp_path, where=["algorithm=diloco"]))
    assert frames.optimizers_note(both) == []  # here the user compares optimizers on purpose


def test_settings_that_differ_become_columns_and_leave_the_title() -> None:
    runs = [finished(nodes=n, seed=s, dataset=d) for n in (4, 8) for s in (0, 1) for d in ("digits", "cifar10")]
    table = tables.comparison(frames.summaries(runs))
    assert [column.key for column in table.columns[:4]] == ["method", "workers", "dataset", "runs"]
    assert [row[3].value for row in table.rows] == [2, 2, 2, 2]
    assert "digits" not in table.title
    assert "mlp" in table.title


@pytest.mark.parametrize("by", [None, ["method"], ["nodes"]])
def test_clocks_are_never_averaged(by: list[str] | None) -> None:
    frame = frames.summaries([finished(clock="wall"), finished(clock="virtual")])
    table = tables.comparison(frame, by)
    assert [row[[c.key for c in table.columns].index("clock")].value for row in table.rows] == ["virtual", "wall"]
    across = tables.pivot(frame, "method", "nodes", ["epoch_time_s"])
    assert [[cell.value for cell in row[:2]] for row in across.rows] == [["sgp", "virtual"], ["sgp", "wall"]]


def test_pivot() -> None:
    runs = [
        finished(algorithm=a, nodes=n, seed=s) for a, n in (("sgp", 4), ("sgp", 8), ("allreduce", 4)) for s in (0, 1)
    ]
    table = tables.pivot(frames.summaries(runs), "algorithm", "nodes", ["top1_mean_model"])
    assert [column.header for column in table.columns] == ["algorithm", "nodes 4", "nodes 8"]
    assert [column.key for column in table.columns][1:] == ["top1_mean_model[nodes=4]", "top1_mean_model[nodes=8]"]
    assert "top-1, mean model (%)" in table.title
    assert [row[0].value for row in table.rows] == ["allreduce", "sgp"]
    std = pytest.approx(np.std([0.95, 0.96], ddof=1))
    assert table.rows[0][1] == Cell(pytest.approx(0.955), std, 2)
    assert table.rows[0][2] == Cell(None, None, 0)
    assert "–" in markdown(table)
    two = tables.pivot(frames.summaries(runs), "algorithm", "nodes", ["top1_mean_model", "epoch_time_s"])
    assert two.columns[2].header == "nodes 4: epoch time (s)"


def test_rows_come_in_the_order_asked_for() -> None:
    made = {("sgp", "digits"): 3.0, ("dpsgd", "digits"): 1.0, ("sgp", "cifar10"): 2.0, ("osgp", "digits"): None}
    runs = [finished(algorithm=a, dataset=d, nodes=4, epoch_time_s=time) for (a, d), time in made.items()]
    table = tables.pivot(frames.summaries(runs), "dataset,method", "nodes", ["epoch_time_s"])
    assert [column.key for column in table.columns][:2] == ["dataset", "method"]

    def order(*keys: str) -> list[tuple[Any, Any]]:
        return [(row[0].value, row[1].value) for row in table.sorted_by(",".join(keys)).rows]

    cifar, digits = ("cifar10", "sgp"), [("digits", "dpsgd"), ("digits", "sgp"), ("digits", "osgp")]
    assert order("dataset", "epoch_time_s") == [cifar, *digits]
    assert order("epoch_time_s") == [digits[0], cifar, *digits[1:]]
    right = [finished(algorithm=a, top1_mean_model=top1) for a, top1 in (("sgp", 0.5), ("osgp", 0.9))]
    best_first = tables.comparison(frames.summaries(right), ["method"], ["top1"]).sorted_by("top1")
    assert [row[0].value for row in best_first.rows] == ["osgp", "sgp"]
    with refused("--sort", "loss", mentions="dataset, method"):
        table.sorted_by("loss")


def test_a_mean_has_neither_two_settings_nor_one_seed_twice() -> None:
    def rows(*runs: Any) -> list[list[str]]:
        return [row[:-1] for row in tables.comparison(frames.summaries(runs), ["method"], ["top1"]).texts()]

    assert rows(finished(nodes=4), finished(nodes=8)) == [["sgp", "4", "1"], ["sgp", "8", "1"]]
    assert rows(finished(identity="a"), finished(identity="b")) == [["sgp", "run a", "1"], ["sgp", "run b", "1"]]
    assert rows(finished(), finished(seed=1)) == [["sgp", "2"]]


def test_unknown_names_are_refused_with_the_nearest() -> None:
    frame = frames.summaries([finished()])
    with refused("--values", mentions=["'top1_mean'", "mean top1_mean_model"]):
        tables.comparison(frame, values=["top1_mean"])
    with refused("--by", mentions=["'node'", "mean nodes"]):
        tables.comparison(frame, by=["node"])
    with refused("--columns", "nodes", mentions="--rows"):
        tables.pivot(frame, "nodes", "nodes")


def test_rows_and_columns_may_be_any_key_of_the_configuration(tmp_path: Path) -> None:
    for overlap in (0, 1):
        config = write_run(tmp_path, identity=f"a{overlap}", top1_mean_model=0.5 + overlap / 4) / "config.yaml"
        config.write_text(json.dumps(json.loads(config.read_text()) | {"algorithm": {"overlap": overlap}}))
    frame = frames.summaries(find_runs(tmp_path), ["nodes", "algorithm.overlap"])
    rows = tables.comparison(frame, by=["algorithm.overlap"], values=["top1"]).rows
    assert [(row[0].value, row[-1].value) for row in rows] == [(0, 0.5), (1, 0.75)]
    assert tables.pivot(frame, "algorithm.overlap", "nodes", ["top1"]).rows[1][-1].value == 0.75
    with pytest.raises(ValueError, match=r"there is no 'algorithm\.overlp'; did you mean algorithm\.overlap"):
        frames.summaries(find_runs(tmp_path), ["algorithm.overlp"])


def test_a_number_that_only_some_algorithm_writes_can_be_shown() -> None:
    table = tables.comparison(
        frames.summaries([finished(staleness_mean=1.5), finished(seed=1)]), values=["staleness_mean"]
    )
    assert table.rows[0][-1] == Cell(1.5, None, 1)


def test_each_method_of_a_user_has_its_own_row_and_line(tmp_path: Path) -> None:
    methods = ["allreduce", "mine.First", "mine.Second"]
    for method in methods:
        write_run(tmp_path, identity=method, algorithm=method, experiment="trial", epochs=2)
    runs = find_runs(tmp_path)
    frame = frames.summaries(runs)
    for table in (tables.run_list(runs), tables.comparison(frame), tables.pivot(frame, "method", "nodes")):
        assert [row["method"] for row in json.loads(json_text(table))["rows"]] == methods
    for x, ends in (("epoch", False), ("nodes", False), ("time", True)):
        lines = figures.draw(runs, x=x, y=None, by=None, ends=ends)[0].axes[0].lines[:3]
        assert [line.get_label() for line in lines] == methods
        assert len({line.get_color() for line in lines}) == 3
