"""Names that look like markup stay text, limits hold under every spelling, and extreme JSON is read or named."""

import csv
import io
import json
import runpy
from pathlib import Path

import pytest
from fake_runs import write_run
from refusals import refused
from typer.testing import CliRunner

from distsgd.runner.cluster.compute import read_trace
from distsgd.runner.commands.options import Format, prose
from distsgd.runner.commands.plan import request_of, with_cluster
from distsgd.runner.data.documents import documents
from distsgd.runner.errors import DataError
from distsgd.runner.experiments import app
from distsgd.runner.launchers.tail import Tail
from distsgd.runner.report.formats import Cell, Column, Table, csv_text, json_text, markdown

DEEP, LONG = "[" * 100_000 + "]" * 100_000, "9" * 5000


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def table_of(value):
    return Table(str(value), [Column(str(value), str(value))], [[Cell(value)]], [str(value)])


@pytest.mark.parametrize("name", ["=1+1", "+a", "-1+1", "@SUM(A1)", "\t=1", " =1", "-"])
def test_a_formula_stays_text_in_csv(name):
    assert [*csv.reader(io.StringIO(csv_text(table_of(name))))] == [[f"'{name}"]] * 2
    assert json.loads(json_text(table_of(name)))["rows"] == [{name: name}]


def test_a_line_break_starts_no_row_in_csv():
    assert csv_text(table_of("a\r=1")) == '"a\n=1"\n' * 2


@pytest.mark.parametrize("value", [-1.5, "-1.5", "+3", "-1e-05", "a=1"])
def test_numbers_and_plain_names_are_unchanged_in_csv(value):
    assert csv_text(table_of(value)) == f"{value}\n{value}\n"


@pytest.mark.parametrize(
    ("name", "written"),
    [
        ("<old>", r"\<old\>"),
        (r"\<b>", r"\\\<b\>"),
        ("a|b\nc", r"a\|b c"),
        ("![a](b)", r"![a]\(b)"),
        ("*a* _b_ &lt;", r"\*a\* \_b\_ \&lt;"),
        ("top_k (hidden=[16])", "top_k (hidden=[16])"),
    ],
)
def test_markup_stays_text_in_the_title_header_cells_and_notes(name, written):
    assert markdown(table_of(name)).count(written) == 4


def test_sentences_keep_their_code():
    assert prose("Use <old>; see `a_ <b>`.", Format.markdown) == r"Use \<old\>; see `a_ <b>`."
    assert prose("Use <old>.", Format.terminal) == "Use <old>."


def test_curves_write_no_formula(tmp_path):
    write_run(tmp_path / "results", identity="0", dataset="=1+1")
    rows = [*csv.DictReader(io.StringIO(CliRunner().invoke(app, ["curves"]).stdout))]
    assert {row["dataset"] for row in rows} == {"'=1+1"}


def test_the_predictions_for_ones_own_rows_have_no_formula(monkeypatch, capsys):
    root = Path(__file__).parents[2]
    header, first, *_ = (root / "results/published/cluster_times.csv").read_text("utf-8-sig").splitlines()
    Path("mine.csv").write_text(f"{header}\n=1+1,{first.partition(',')[2]}\n", "utf-8")
    monkeypatch.syspath_prepend(root / "scripts")
    monkeypatch.setattr("sys.argv", ["script", "mine.csv"])
    runpy.run_path(str(root / "scripts/predicted_and_measured.py"), run_name="__main__")
    assert "\n'=1+1," in capsys.readouterr().out


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("typed", "subject", "fact"),
    [
        ("plan nodes=4097", "nodes=4097", "4,096"),
        ("plan ++nodes=100000", "nodes=100000", "4,096"),
        ("plan nodes:1", "nodes=1", "2 or more"),
        ("plan nodes=range(2,1000000)", "nodes=", "sweep"),
        ("plan cluster.inter.bandwidth=100 --parameters 30M --seconds 1", "cluster.inter.bandwidth", "1e5"),
        ("plan cluster=slow --config-dir conf --parameters 30M --seconds 1", "cluster.inter.bandwidth", "1e5"),
        ("plan cost.seconds_per_gradient=0", "cost.seconds_per_gradient", "above 0"),
        ("plan algorithm:sgp", "algorithm=sgp", "--methods"),
        ("recommend dataset=digits nodes=257", "nodes=257", "256"),
        ("recommend dataset=digits --race nodes=257", "nodes=257", "256"),
        ("recommend dataset=digits --race nodes=2,257", "nodes=", "sweep"),
        ("recommend dataset=digits compression:sign", "compression=sign", "--methods"),
        ("calibrate mine -m nodes=2,1", "nodes=2,1", "sweep"),
    ],
)
def test_limits_hold_under_every_spelling(typed, subject, fact):
    Path("conf/cluster").mkdir(parents=True)
    Path("conf/cluster/slow.yaml").write_text("defaults: [10gbe]\ninter: {bandwidth: 100}\n")
    done = CliRunner().invoke(app, typed.split())
    assert done.exit_code == 2, done.output
    assert fact in done.stderr.partition(subject)[2]


@pytest.mark.parametrize("typed", ["nodes=16", "+nodes=16", "nodes:16", "nodes = 16"])
def test_typed_nodes_replace_the_default(typed):
    request = with_cluster(request_of(typed.split()), 8, None, None)
    assert [word for word in request.words if "nodes=" in word] == ["nodes=16"]


@pytest.mark.parametrize("name", ["a.jsonl", "a.json"])
def test_a_long_number_beside_a_text_is_no_obstacle(name):
    Path(name).write_text(f'{{"text": "a", "answer": {LONG}}}\n{{"text": "b"}}\n')
    assert [*documents(Path(name))] == ["a", "b"]
    Path(name).write_text(f'{{"text": "a"}}\n{{"text": {LONG}}}\n')
    with refused("dataset.column", mentions=f"{name}:2", kind=DataError):
        [*documents(Path(name))]


@pytest.mark.parametrize("name", ["a.jsonl", "a.json"])
@pytest.mark.parametrize("line", [1, 2])
def test_deep_nesting_is_refused_with_its_line(name, line):
    Path(name).write_text('{"text": "a"}\n' * (line - 1) + f'{{"text": "b", "tree": {DEEP}}}\n')
    with refused("dataset.root", mentions=f"{name}:{line}", kind=DataError):
        [*documents(Path(name))]


def test_the_records_of_a_run_may_hold_either():
    row, path = '{"worker": 0, "step": 1, "compute_s": %s, "more": %s}\n', Path("rank-00000.jsonl")
    path.write_text(row % (0.5, LONG))
    assert read_trace(str(path)) == [[0.5]]
    path.write_text(row % (LONG, 0))
    with refused("cluster.compute.trace", mentions="compute_s"):
        read_trace(str(path))
    path.write_text(row % (0.5, 0) + row % (0.5, DEEP))
    with refused("cluster.compute.trace", mentions=f"{path}:2"):
        read_trace(str(path))
    assert len(Tail(path).new()) == 1
