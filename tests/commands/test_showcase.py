"""scripts/showcase.py archives finished studies, and changes nothing if a run is missing."""

from __future__ import annotations

import json
import os
import shutil
import sys
import tarfile
from pathlib import Path
from types import ModuleType

import pytest

from distsgd.runner.runs.archives import archive_of, opened
from distsgd.runner.runs.run import Run

ROOT = Path(__file__).parents[2]
RUNS, TUNING = Path("runs/slowmo/virtual"), Path("runs/slowmo/tuning_virtual")


@pytest.fixture(scope="module")
def showcase() -> ModuleType:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "scripts")
        import showcase

        return showcase


def keep(showcase: ModuleType, monkeypatch: pytest.MonkeyPatch, results: Path, place: Path) -> None:
    arguments = ["slowmo", "virtual", "--results-dir", str(results), "--showcase", str(place)]
    monkeypatch.setattr(sys, "argv", ["showcase.py", *arguments])
    showcase.main()


def timed(folder: Path, begun: float, ended: float) -> Run:
    """Write a run that began and ended at these times, in seconds."""
    (folder / "log").mkdir(parents=True, exist_ok=True)
    environment = {"cpus": 2, "python": "3.11", "torch": "2", "platform": "Linux"}
    for name, content, at in (("environment.json", environment, begun), ("summary.json", {}, ended)):
        if not (folder / name).exists():
            (folder / name).write_text(json.dumps(content))
        os.utime(folder / name, (at, at))
    return Run(folder, "", "finished")


def members(archive: Path) -> dict[str, bytes]:
    with tarfile.open(archive) as files:
        return {each.name: file.read() for each in files if (file := files.extractfile(each))}


@pytest.mark.slow
def test_what_has_finished_is_kept_and_nothing_else(
    showcase: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    results, place = tmp_path / "results", tmp_path / "showcase"
    for preset in (RUNS, TUNING):
        with tarfile.open(archive_of(ROOT / "results/showcase" / preset)) as runs:
            runs.extractall(results / preset, filter="data")
        for folder in (results / preset).iterdir():
            timed(folder, 0, 60)
    (results / RUNS / "of a study that is no more").mkdir()
    keep(showcase, monkeypatch, results, place)
    new, old = (members(archive_of(each / RUNS)) for each in (place, ROOT / "results/showcase"))
    assert {name: content for name, content in new.items() if not name.endswith("/environment.json")} == old
    kept = {path.name for path in opened(archive_of(place / RUNS))}
    told = json.loads((place / "measured/slowmo-virtual.json").read_text())
    number = len(kept) + len(opened(archive_of(place / TUNING)))
    assert told["runs"] == str(number)
    assert told["time of all runs"] == f"1.0 minutes, up to {number} side by side"

    shutil.rmtree(results / RUNS / min(kept))
    with pytest.raises(SystemExit, match=r"nothing is kept: run-experiment experiment=slowmo/\w+ scale=virtual"):
        keep(showcase, monkeypatch, results, place)
    assert {path.name for path in opened(archive_of(place / RUNS))} == kept


def test_the_time_is_that_in_which_any_run_was_going(showcase: ModuleType, tmp_path: Path) -> None:
    spans = [(0, 60), (30, 90), (40, 50), (300, 330)]
    told = showcase.measured([timed(tmp_path / str(i), *span) for i, span in enumerate(spans)])
    assert told["time of all runs"] == "2.0 minutes, up to 3 side by side"
    assert told["cores"] == "2"
