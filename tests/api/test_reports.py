"""`distsgd.table` and `distsgd.plot` return what the commands write."""

import io
from importlib import import_module
from pathlib import Path

import pandas as pd
import pytest
from refusals import refused
from sweep_runs import write
from typer.testing import CliRunner

import distsgd
from distsgd.runner.experiments import app
from distsgd.runner.report import figures
from distsgd.runner.report.finishing import whole_caption


@pytest.fixture(autouse=True)
def _runs(tmp_path):
    for algorithm in ("dpsgd", "sgp"):
        for nodes in (2, 4, 8):
            for seed in (0, 1):
                losses = (1.0, 0.5, 0.3, 0.1 + 0.01 * (seed + nodes))
                write(tmp_path / "results", algorithm, nodes=nodes, seed=seed, losses=losses)


def command(typed):
    done = CliRunner().invoke(app, typed.split())
    assert done.exit_code == 0, done.output
    return done.stdout


@pytest.mark.parametrize(
    ("typed", "keywords"),
    [
        ("", {}),
        ("sgp --where nodes=4,8 --sort workers", {"experiment": "sgp", "where": {"nodes": [4, 8]}, "sort": "workers"}),
        ("--where nodes=2,4 --values loss,top1", {"where": "nodes=2,4", "values": ["loss", "top1"]}),
        ("--rows method --columns nodes --target 0.6", {"rows": ["method"], "columns": "nodes", "target": 0.6}),
    ],
)
def test_a_table_has_the_numbers_of_the_command(typed, keywords):
    table = distsgd.table(**keywords)
    wanted = pd.read_csv(io.StringIO(command(f"table --format csv {typed}")))
    pd.testing.assert_frame_equal(table.replace("", float("nan")), wanted, check_dtype=False)
    assert table.attrs["title"] in command(f"table {typed}")


@pytest.mark.parametrize(
    ("typed", "keywords"),
    [
        (
            "--where nodes=4 --x time --size 4x3 --xlim 1: --line sgp=Ours",
            {"where": {"nodes": 4}, "x": "time", "size": (4, 3), "xlim": (1, None), "line": {"sgp": "Ours"}},
        ),
        ("--x nodes --target 0.6 --title T", {"x": "nodes", "target": 0.6, "title": "T"}),
    ],
)
def test_a_figure_has_the_pixels_of_the_command(typed, keywords):
    from matplotlib.image import imread

    figure = distsgd.plot(**keywords)
    assert not Path("results/figures").exists()
    assert (imread(io.BytesIO(figures.rendered(figure, "png"))) == imread(command(f"plot {typed}").strip())).all()
    assert whole_caption(figure)


def test_wrong_options_are_refused_as_by_the_commands():
    with refused("--columns"):
        distsgd.table(rows="method")
    with refused("--y", mentions="loss"):
        distsgd.plot(y="los")
    with pytest.raises(LookupError):
        distsgd.table(where={"nodes": 3})


def test_short_names_work_in_tables_and_figures(tmp_path):
    settings = {"problem": "quadratic", "launcher": "simulated", "nodes": 2, "steps": 8}
    distsgd.sweep("local_sgd", period=[2, 4], **settings, results_dir=(results := tmp_path / "short"))
    short, full = (distsgd.table(by=name, results_dir=results) for name in ("period", "algorithm.period"))
    pd.testing.assert_frame_equal(short, full)
    assert len(distsgd.table(where={"period": 2}, results_dir=results)) == 1
    assert [*distsgd.plot(x="period", y="loss", results_dir=results).axes[0].lines[0].get_xdata()] == [2, 4]


def test_the_letter_of_a_sweep_finds_each_methods_period(tmp_path):
    methods, results = ["easgd_sync", "local_sgd", "post_local_sgd"], tmp_path / "letter"
    settings = {"launcher": "simulated", "nodes": 2, "gpus_per_node": 1, "steps": 8, "results_dir": results}
    distsgd.sweep(methods, tau=[2, 4], **settings)
    table = distsgd.table(by=["method", "tau"], results_dir=results)
    assert [*zip(table.method, table.tau, strict=True)] == [(name, tau) for name in methods for tau in (2, 4)]
    assert [*distsgd.runs(where={"tau": 4}, results_dir=results).algorithm] == methods
    assert len(distsgd.table(where={"tau": 4}, results_dir=results)) == 3
    assert len(distsgd.table(where={"algorithm.tau": 4}, results_dir=results)) == 1
    assert len(distsgd.table(where={"algorithm": "local_sgd", "H": 4}, results_dir=results)) == 1


def test_a_class_selects_its_runs(tmp_path, monkeypatch):
    (tmp_path / "own_method.py").write_text("from distsgd.algorithms.sgp import SGP\nclass Mine(SGP): ...\n")
    monkeypatch.syspath_prepend(tmp_path)
    mine, results = import_module("own_method").Mine, tmp_path / "own"
    settings = {"problem": "quadratic", "launcher": "simulated", "topology": "ring", "nodes": 3, "steps": 4}
    distsgd.sweep([mine, "dpsgd"], **settings, results_dir=results)
    assert [*distsgd.runs(where={"algorithm": mine}, results_dir=results).algorithm] == ["own_method.Mine"]
    assert len(distsgd.table(where={"algorithm": mine}, results_dir=results)) == 1
