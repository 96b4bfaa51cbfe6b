"""scripts/benchmark_peers.py takes minutes, so a few of its rows are rehearsed on a tiny model."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / "scripts"


@pytest.mark.slow
@pytest.mark.multiproc
def test_each_kind_of_row_fills_its_columns() -> None:
    command = [sys.executable, str(SCRIPTS / "benchmark_peers.py"), "written DiLoCo|distsgd diloco( elastic)?$"]
    done = subprocess.run([*command, "--model=tiny", "--passes=1", "--rounds=1"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    header, _, *rows = (line.split("|")[1:-1] for line in done.stdout.splitlines() if line.startswith("|"))
    empty = {row[0].strip(): {h.strip() for h, cell in zip(header, row, strict=True) if cell.isspace()} for row in rows}
    assert empty == {
        "hand-written DiLoCo": {"save", "resume", "donor", "newcomer", "finish", "averaged"},
        "distsgd diloco": {"donor", "newcomer"},
        "distsgd diloco elastic": {"CPU s"},
    }
