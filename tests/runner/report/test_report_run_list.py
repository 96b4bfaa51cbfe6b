"""The list of runs shows how they differ and why one failed, on a terminal of any width."""

import re
from pathlib import Path

import pytest
from fake_runs import write_run

from distsgd.runner.report import tables
from distsgd.runner.report.formats import Cell, Column, Table, terminal
from distsgd.runner.report.unfinished import left_out
from distsgd.runner.runs.finding import find_runs


@pytest.mark.parametrize("width", [40, 60, 80, 100, 140, 250])
def test_a_list_on_a_narrow_terminal_leaves_columns_out_and_wraps_no_identity(tmp_path: Path, width: int) -> None:
    long = "rank 3 was killed by SIGKILL, while all others waited for it to join a collective that never came"
    write_run(tmp_path, identity="0123456789ab", group="a_long_name/of_an_experiment", algorithm="sgp", experiment="x")
    write_run(tmp_path, identity="ba9876543210", status="failed", reason=long)
    lines = re.sub(r"\x1b\[\d*m", "", terminal(tables.run_list(find_runs(tmp_path)), width=width)).splitlines()
    end = lines.index("")
    assert all(len(line) <= width for line in lines[:end])
    for identity in ("0123456789ab", "ba9876543210"):
        assert any(identity in line for line in lines[:end])
    told = re.sub(r"\s+", " ", " ".join(lines[:end]))
    assert "SIGKILL" in told
    hidden = [line for line in lines[end:] if line.startswith("Hidden columns: ")]
    assert len(hidden) == (width < 200)
    if hidden:
        assert "when" in hidden[0]
    else:
        assert "2026-02-03" in told


def test_the_list_shows_why_a_run_failed(tmp_path: Path) -> None:
    write_run(tmp_path, identity="aa")
    write_run(tmp_path, identity="bb", seed=1, status="failed", reason="RuntimeError: worker 3 died\nTraceback")
    table = tables.run_list(find_runs(tmp_path))
    assert [[row[0].value, row[2].value, row[-1].value] for row in table.rows] == [
        ["finished", "aa", ""],
        ["failed", "bb", "RuntimeError: worker 3 died"],
    ]
    assert table.notes == ["Times on the wall clock."]
    assert left_out(find_runs(tmp_path)) == "Left out: 1 failed (sgp)."


def test_a_list_shows_settings_that_differ_and_not_what_all_share(tmp_path: Path) -> None:
    for seed, (identity, settings) in enumerate((("aa", "k=1"), ("bb", "k=1"), ("cc", "k=1, z=2"))):
        write_run(tmp_path, identity=identity, settings=settings, seed=seed)
    shown = tables.run_list(find_runs(tmp_path))
    keys = [column.key for column in shown.columns]
    rows = {row[keys.index("identity")].value: row for row in shown.rows}
    assert {name: row[keys.index("settings")].value for name, row in rows.items()} == {"aa": "", "bb": "", "cc": "z=2"}


def test_a_list_shows_whatever_else_tells_two_rows_apart(tmp_path: Path) -> None:
    write_run(tmp_path, identity="aa", topology="ring", nodes=4)
    write_run(tmp_path, identity="bb", topology="torus", nodes=4)
    write_run(tmp_path, identity="cc", topology="torus", nodes=8, lr=0.7)
    keys = [column.key for column in tables.run_list(find_runs(tmp_path)).columns]
    assert "topology" in keys
    assert "lr" not in keys  # the number of workers tells them apart


@pytest.mark.parametrize("width", [20, 30, 38])
def test_a_list_fits_a_very_narrow_terminal(width: int) -> None:
    columns = [Column("status", "status"), Column("identity", "identity"), Column("reason", "reason", wraps=True)]
    row = [Cell("interrupted"), Cell("0123456789ab"), Cell("its launcher was killed")]
    text = terminal(Table("", columns, [row]), width, colour=False)
    assert max(map(len, text.splitlines())) <= width
    assert "0123456789ab" in text
