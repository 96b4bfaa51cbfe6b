"""`experiments topology`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from distsgd.core.conf.options import options_of
from distsgd.runner.experiments import app


def ask(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, ["topology", *arguments])
    return result.exit_code, result.output


@pytest.mark.parametrize("name", sorted({*options_of("topology")} - {"none", "file", "davis"}))
def test_every_topology_is_described(name: str) -> None:
    status, text = ask(name, "--workers", "8")
    assert status == 0, text
    assert "8 workers" in text
    assert "spectral gap" in text


def test_settings_can_be_given() -> None:
    assert "not symmetric" in ask("ring", "-n", "4", "--option", "directed=true")[1]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["rung"], ["rung", "ring"]),
        (["hypercube", "-n", "6"], ["hypercube", "6", "use 4 or 8"]),
        (["ring", "--option", "directd=true"], ["directd", "directed"]),
        (["torus", "--option", "rows=abc"], ["rows", "abc", "whole number"]),
    ],
)
def test_mistakes_are_explained(arguments: list[str], words: list[str]) -> None:
    status, text = ask(*arguments)
    assert status == 2
    assert "Traceback" not in text
    for word in words:
        assert word in text


def test_a_users_graph_brings_its_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("graph.txt").write_text("0 1\n1 2\n")
    Path("described.py").write_text("def three(n):\n    return [(0, 1), (1, 2)]\n")
    Path("topology").mkdir()
    Path("topology/own.yaml").write_text("defaults: [file]\npath: graph.txt\n")
    for typed in ("graph.txt", "described:three", "networkx:path_graph -n 3", "own --config-dir ."):
        status, text = ask(*typed.split())
        assert (status, "3 workers" in text, "spectral gap     0.3333" in text) == (0, True, True), text
    assert "32 workers" in ask("davis")[1]
    status, text = ask("graph.txt", "--workers", "4")
    assert (status, "has 3 workers" in text) == (2, True)
