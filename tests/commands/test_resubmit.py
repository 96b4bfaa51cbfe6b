"""A stopped run continues with the code and data that it started with, from any folder, or not at all."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from commandline import SMALL, Done, content, the_run, type_in

from distsgd.runner.runs.folder import RunFolder

pytestmark = pytest.mark.multiproc

METHOD = "from distsgd.algorithms.allreduce import AllReduce\n\nclass Mine(AllReduce):\n    pass\n"
OWN = (*SMALL, "algorithm._target_=mine.Mine", "nodes=2", "launcher=simulated")
TEXT = (
    *("dataset=text", "dataset.root=a.txt", "dataset.length=8", "steps=2", "nodes=1", "batch_size=2", "device=cpu"),
    *("model=gpt", "model.layers=1", "model.width=8", "model.heads=1"),
)


def stopped(project: Path, *typed: str) -> None:
    """Make a run, and leave it as if it had been stopped just before its end."""
    done = type_in(*typed, cwd=project)
    assert done.status == 0, done
    run = RunFolder(project / done.lines[-1].split()[-1])
    run.summary_file.unlink()
    run.write_state("interrupted")


def resubmit(results: Path, cwd: Path) -> Done:
    return type_in("resubmit", "--yes", "--results-dir", str(results), cwd=cwd, command="experiments")


@pytest.mark.slow
def test_own_code_of_two_projects_is_resubmitted_from_a_third_folder(tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / name).mkdir()
        (tmp_path / name / "mine.py").write_text(f"{METHOD}# {name}\n")
        stopped(tmp_path / name, *OWN, "results_dir=../results")
    done = resubmit(Path("results"), tmp_path)
    assert (done.status, done.stderr) == (0, "")
    assert len([*tmp_path.glob("results/runs/mine.Mine/*/summary.json")]) == 2
    assert type_in("status", "mine:Mine", cwd=tmp_path, command="experiments").stdout.count("mine.Mine") == 2
    assert "mine.Mine" in type_in("table", "mine:Mine", cwd=tmp_path, command="experiments").stdout


@pytest.mark.slow
def test_own_code_that_a_release_filed_under_allreduce_is_resubmitted_and_found(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(METHOD)
    stopped(tmp_path, *OWN)
    (tmp_path / "results/runs/mine.Mine").rename(tmp_path / "results/runs/allreduce")
    run = RunFolder(the_run(tmp_path))
    environment = content(run.environment_file)
    del environment["working_folder"]
    run.environment_file.write_text(json.dumps(environment))

    (tmp_path / "mine.py").unlink()
    assert f"your code (mine) is neither in {tmp_path} nor" in resubmit(Path("results"), tmp_path).stderr
    (tmp_path / "mine.py").write_text(METHOD)
    assert resubmit(tmp_path / "results", tmp_path.parent).status == 0
    assert "already finished" in type_in(*OWN, cwd=tmp_path).stdout
    assert the_run(tmp_path) == run.path


@pytest.mark.slow
def test_edited_data_are_refused_until_they_are_restored(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_text("one two three\n" * 100)
    stopped(tmp_path, *TEXT)
    run = RunFolder(the_run(tmp_path))
    (tmp_path / "a.txt").write_text("four five six\n" * 100)
    done = resubmit(Path("results"), tmp_path)
    assert done.status == 1
    assert "not resubmitted: your data (a.txt) have changed" in done.stderr
    assert run.status() == "interrupted"
    (tmp_path / "a.txt").write_text("one two three\n" * 100)
    assert resubmit(tmp_path / "results", tmp_path.parent).status == 0
    assert run.status() == "finished"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("launcher", ["local", "simulated"])
def test_data_edited_while_a_run_waits_are_refused_by_its_process(tmp_path: Path, launcher: str) -> None:
    """The graph is built after the launcher has read the text, so it stands in for a user who edits it then."""
    (tmp_path / "a.txt").write_text("one two three\n" * 100)
    (tmp_path / "editing.py").write_text(
        "import os\nfrom pathlib import Path\nfrom distsgd.algorithms.topologies import ring\n\n"
        "def graph(size):\n    (new := Path(str(os.getpid()))).write_text('four five six ' * 100)\n"
        "    new.replace('a.txt')\n    return ring(size)\n"  # in one step, because another rank may be reading it
    )
    typed = ("algorithm=sgp", "topology._target_=editing.graph", f"launcher={launcher}", "nodes=2")
    done = type_in(*(word for word in TEXT if word != "nodes=1"), *typed, cwd=tmp_path)
    assert done.status == 1, done
    assert done.lines[-1].startswith("your data (a.txt) have changed")
