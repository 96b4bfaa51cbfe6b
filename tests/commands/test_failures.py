"""When a worker raises, is killed or exits, the run fails, names that rank and leaves no process behind."""

import errno
import os
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from commandline import SMALL, Done, content, runs, the_run, type_in
from omegaconf import OmegaConf
from PIL import Image

from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import local

pytestmark = pytest.mark.multiproc

BREAKS = """
import os, signal, sys
from dataclasses import dataclass
from distsgd.algorithms.allreduce import AllReduce

@dataclass
class Breaks(AllReduce):
    how: str = "never"

    async def run(self, worker):
        step = 0
        async for x in super().run(worker):
            yield x
            step += 1
            if worker.rank == 1 and step == 3:
                print("last words")
                if self.how == "raises":
                    raise RuntimeError("the disk is full")
                if self.how == "killed":
                    os.kill(os.getpid(), signal.SIGKILL)
                if self.how == "leaves":
                    os._exit(3)
                if self.how == "pretends":  # exits as if it had finished
                    os._exit(0)
                if self.how == "exits":
                    sys.exit()
"""
HOW = ["raises", "killed", "leaves", "pretends", "exits", "never"]


@pytest.fixture(scope="module")
def broken(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Done]:
    """Run a sweep over the ways in which rank 1 can end. Only the last run succeeds."""
    folder = tmp_path_factory.mktemp("broken")
    (folder / "breaks.py").write_text(BREAKS)
    (folder / "conf/algorithm").mkdir(parents=True)
    (folder / "conf/algorithm/breaks.yaml").write_text("_target_: breaks.Breaks\nhow: never\n")
    sweep = ("-m", "algorithm=breaks", f"algorithm.how={','.join(HOW)}", "nodes=3", "--config-dir", "conf")
    return folder, type_in(*SMALL, *sweep, cwd=folder)


def told(broken: tuple[Path, Done], how: str) -> tuple[Path, str, list[str]]:
    """Return a failed run's folder, the reason in its state, and the lines printed about it."""
    folder, done = broken
    [run] = [run for run in runs(folder) if OmegaConf.load(run / "config.yaml").algorithm.how == how]
    state = content(run / "state.json")
    assert state["status"] == "failed"
    assert not (run / "summary.json").exists()
    here = f"[{HOW.index(how) + 1}/6]"
    first = next(n for n, line in enumerate(done.lines) if line.startswith(here) and "failed" in line)
    assert done.lines[first].endswith(str(run.relative_to(folder)))
    after = [n for n, line in enumerate(done.lines) if n > first and line.startswith("[")]
    return run, state["reason"], done.lines[first + 1 : after[0]]


@pytest.mark.slow
def test_one_that_raises_is_named_with_its_traceback(broken: tuple[Path, Done]) -> None:
    run, reason, lines = told(broken, "raises")
    assert reason.startswith("rank 1: RuntimeError: the disk is full\nTraceback (most recent call last):")
    assert lines == reason.splitlines()
    assert any("breaks.py" in line for line in lines)
    error = content(run / "log/rank-00001.error.json")
    assert error["rank"] == 1
    assert error["error"] == "RuntimeError: the disk is full"
    assert "breaks.py" in error["traceback"]
    assert "last words" in (run / "log/rank-00001.log").read_text()


@pytest.mark.slow
def test_one_that_is_killed_is_named_with_its_last_words(broken: tuple[Path, Done]) -> None:
    _, reason, lines = told(broken, "killed")
    # Elastic launch may first see a neighbour, whose connection broke.
    assert reason.startswith(("rank 1 was killed by SIGKILL\nlast words", "rank 1 ended without an exception, or was"))
    assert lines == reason.splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["leaves", "pretends"])
def test_one_that_leaves_silently_is_named(broken: tuple[Path, Done], how: str) -> None:
    run, reason, lines = told(broken, how)
    assert reason.startswith(("rank 1 ended with exit code 3", "rank 1 ended without an exception"))
    assert reason.endswith(f"see {run.relative_to(broken[0])}/log")
    assert lines == [reason]


@pytest.mark.slow
def test_one_that_exits_early_has_failed(broken: tuple[Path, Done]) -> None:
    _, reason, _ = told(broken, "exits")
    assert reason.startswith("rank 1: SystemExit")


@pytest.mark.slow
def test_the_sweep_goes_on(broken: tuple[Path, Done]) -> None:
    folder, done = broken
    assert done.status == 1
    assert done.stderr == ""
    assert "[6/6]" in done.lines[-1]
    assert "(mean model)" in done.lines[-1]
    assert sorted(content(run / "state.json")["status"] for run in runs(folder)) == ["failed"] * 5 + ["finished"]


def test_a_disk_that_fills_up_is_named_where_no_process_could(
    here: Callable[..., Done], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def launch(_: Path, __: object) -> None:
        def write(*_: object, **__: object) -> None:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(Path, "write_bytes", write)
        monkeypatch.setattr(Path, "write_text", write)
        raise RunFailedError("rank 0 ended with exit code 1")

    monkeypatch.setattr(local, "launch", launch)
    done = here(*SMALL, "nodes=2", "launcher=local")
    assert done.status == 1
    run = the_run(tmp_path)
    told = f"{run.relative_to(tmp_path)}: cannot be written (No space left on device); make room there, "
    assert done.lines[-1].startswith(told)
    state = content(run / "state.json")
    assert (state["status"], state["reason"]) == ("failed", done.lines[-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    "typed",
    [
        pytest.param("algorithm=easgd", marks=pytest.mark.slow),
        pytest.param("launcher=local", marks=pytest.mark.slow),
        "launcher=simulated cluster=laptop",
    ],
)
def test_one_whose_image_cannot_be_read_says_so_in_a_line_and_leaves_no_loader_behind(
    typed: str, tmp_path: Path
) -> None:
    """Covers loading on demand and prefetching. The check before the run opens only every other image."""
    for part, count in (("train", 900), ("val", 100)):
        for label in ("a", "b"):
            folder = tmp_path / "images" / part / label
            folder.mkdir(parents=True)
            Image.new("RGB", (40, 40), "white" if part == "val" else "black").save(folder / "0000.JPEG")
            for number in range(1, count):
                (folder / f"{number:04d}.JPEG").symlink_to("0000.JPEG")
    for number in range(1, 900, 2):
        image = tmp_path / "images/train/a" / f"{number:04d}.JPEG"
        image.unlink()
        image.write_bytes(b"no image")
    data = ("dataset=imagenet", "dataset.root=images", "dataset.crop=32", "dataset.resize=36")
    done = type_in(*typed.split(), "nodes=2", "batch_size=4", *data, "dataset.loader_processes=2", *SMALL, cwd=tmp_path)
    assert done.status == 1, done.stderr
    reason = content(the_run(tmp_path) / "state.json")["reason"]
    assert re.fullmatch(r"dataset\.root: .*\.JPEG cannot be read as an image \(.*\); replace or delete it", reason)
    assert "Traceback" not in done.stdout + done.stderr


@pytest.mark.slow
def test_a_rank_that_fails_before_it_has_a_log_shows_its_error(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(
        "from distsgd.runner.launchers import fork_server\nfork_server.accept_ctrl_c = lambda: 1 / 0\n"
    )
    done = type_in("algorithm=sgp", "nodes=1", *SMALL, cwd=tmp_path, new=True, PYTHONPATH=str(tmp_path))
    assert done.status == 1
    assert "rank 0: ZeroDivisionError" in done.stdout + done.stderr
