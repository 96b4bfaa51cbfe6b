"""Files of published values stay readable after editing in a spreadsheet, or the error names the line."""

from __future__ import annotations

import csv
import io
import re
from pathlib import Path

import pytest
from refusals import refused
from typer.testing import CliRunner

from distsgd.runner.experiments import app
from distsgd.runner.report import published

COLUMNS = "dataset,nodes,algorithm,train_loss,train_loss_slowmo,val,val_slowmo,val_unit,ms_per_iteration"
TEXT = f"""{COLUMNS},ms_per_iteration_slowmo,mark,source
CIFAR-10,32,sgp,0.002,,93.90,94.32,percent top-1,,,text,"Größe, measured"
ImageNet,32,sgp,,,75.73,,percent top-1,1225,304.5,recalled,unverified
"""


def again(text: str, separator: str, decimal: str = ".") -> str:
    """Rewrite the CSV text as a spreadsheet would save it."""
    written = io.StringIO()
    rows = [
        [re.sub(r"^(\d+)\.(\d+)$", rf"\1{decimal}\2", cell) for cell in row] for row in csv.reader(io.StringIO(text))
    ]
    csv.writer(written, delimiter=separator, lineterminator="\r\n").writerows([*rows, [""] * len(rows[0])])
    return written.getvalue()


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(published, "FOLDER", tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (TEXT, "utf-8-sig"),
        (again(TEXT, ","), "cp1252"),
        (again(TEXT, ";"), "utf-8"),
        (again(TEXT, ";", ","), "cp1252"),
        (again(TEXT, "\t", ","), "utf-16"),
    ],
)
def test_it_reads_the_same_however_it_was_saved(text: str, encoding: str, folder: Path) -> None:
    path = folder / "slowmo.csv"
    path.write_text(TEXT, encoding="utf-8")
    right = [*published.read(path)]
    assert right[0]["source"] == "Größe, measured"
    path.write_bytes(text.encode(encoding))
    assert [*published.read(path)] == right
    assert published.rows("slowmo") == right[:1]


@pytest.mark.parametrize(
    ("old", "new", "line", "facts"),
    [
        ("0.002", "02. Jan", ":2", ["train_loss", "'02. Jan'", "number"]),
        (",text,", ",Text,", ":2", ["mark", "'Text'", "text, code, second, recalled"]),
        ("val_unit", "unit", "", ["first line", "val_unit"]),
        ("dataset,", "SlowMo\ndataset,", "", ["first line", "dataset"]),
    ],
)
def test_what_cannot_be_meant_is_named(old: str, new: str, line: str, facts: list[str], folder: Path) -> None:
    (folder / "slowmo.csv").write_text(TEXT.replace(old, new, 1), encoding="utf-8")
    with refused(folder / f"slowmo.csv{line}", mentions=facts):
        published.rows("slowmo")


def test_a_point_that_may_stand_for_thousands_is_asked_after(folder: Path) -> None:
    (folder / "slowmo.csv").write_text(again(TEXT, ";", ",").replace("1225", "1.225"), encoding="utf-8")
    with refused(folder / "slowmo.csv:3", mentions=["ms_per_iteration", "1.225", "1225 or 1,225"]):
        published.rows("slowmo")


def test_a_claim_of_ones_own_says_that_nothing_checks_it(folder: Path) -> None:
    text = "id;paper;claim;mark;source\r\nmine;sgp;It is fast;text;my own\r\n"
    (folder / "claims.csv").write_text(text, encoding="utf-8-sig")
    done = CliRunner().invoke(app, ["claims", "mine", "--results-dir", str(folder)])
    assert (done.exit_code, done.stdout.splitlines()[0]) == (0, "mine: NOT RUN")
    assert "CHECKS" in done.stdout


@pytest.mark.parametrize("name", published.COLUMNS)
def test_every_shipped_file_can_be_read(name: str) -> None:
    assert published.rows(name)


@pytest.mark.parametrize(("name", "y"), published.BESIDE_FIGURES)
def test_a_figure_gets_one_value_per_method_and_size_from_one_network(name: str, y: str) -> None:
    marks = published.by_nodes(name, y)
    assert len({(mark.method, mark.nodes) for mark in marks}) == len(marks) >= 4
    assert {"InfiniBand" in mark.origin for mark in marks} == {name == "sgp_infiniband"}
