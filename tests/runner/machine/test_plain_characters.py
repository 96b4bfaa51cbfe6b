"""What a terminal cannot show appears as plain characters."""

from __future__ import annotations

import io
import os
import subprocess
import sys

import pytest
from rich.console import Console

from distsgd.runner import experiments
from distsgd.runner.machine import terminal

SAID = "müller ─── 96.1 ± 0.2 … 3 × 4 – ₂"


@pytest.mark.parametrize(
    ("encoding", "errors", "shown"),
    [
        ("utf-8", "strict", SAID),
        ("iso8859-1", "strict", "müller --- 96.1 ± 0.2 ~ 3 × 4 - 2"),
        ("iso8859-1", "backslashreplace", "müller --- 96.1 ± 0.2 ~ 3 × 4 - 2"),  # as stderr has it
        ("koi8-r", "strict", "muller ─── 96.1 +- 0.2 ~ 3 x 4 - 2"),
        ("ascii", "strict", "muller --- 96.1 +- 0.2 ~ 3 x 4 - 2"),
        ("ascii", "ignore", "mller  96.1  0.2  3  4  "),  # someone has asked for it
    ],
)
def test_everything_appears(encoding: str, errors: str, shown: str, monkeypatch: pytest.MonkeyPatch) -> None:
    screen = io.TextIOWrapper(io.BytesIO(), encoding=encoding, errors=errors)
    monkeypatch.setattr(sys, "stdout", screen)
    terminal.show_everything()
    print(SAID)
    Console(width=200).print(SAID)
    screen.flush()
    assert screen.buffer.getvalue().decode(encoding).splitlines() == [shown] * 2  # type: ignore[attr-defined]


def test_names_of_files_in_another_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    monkeypatch.setattr(sys, "stdout", screen)
    terminal.show_everything()
    print(b"m\xfcller".decode(errors="surrogateescape"))
    screen.flush()
    assert screen.buffer.getvalue() == b"m?ller\n"  # type: ignore[attr-defined]


def test_the_command_shows_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    screen = io.TextIOWrapper(io.BytesIO(), encoding="iso8859-1")
    monkeypatch.setattr(sys, "stdout", screen)
    monkeypatch.setattr(sys, "argv", ["experiments", "topology", "ring", "--workers", "4"])
    with pytest.raises(SystemExit) as end:
        experiments.main()
    assert end.value.code == 0
    screen.flush()
    assert b"ring" in screen.buffer.getvalue()  # type: ignore[attr-defined]


def test_the_c_locale_gets_plain_characters_and_the_bytes_of_file_names():
    code = r"from distsgd.runner.machine.terminal import *; show_everything(); print('\xe9\xb1\udcc3\udca9')"
    variables = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "PYTHONIOENCODING": ""}
    assert subprocess.check_output([sys.executable, "-c", code], env=os.environ | variables) == b"e+-\xc3\xa9\n"
