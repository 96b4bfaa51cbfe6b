"""Fixtures for command tests: one shared sweep, and `run-experiment` called inside the test process."""

import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from commandline import SMALL, Done, type_in
from rank_pool import serve

from distsgd.runner.main import main

SWEEP = ("-m", "algorithm=allreduce,dpsgd,sgp", "gpus_per_node=1,2", "nodes=2", "epochs=3", "evaluation.every=2")


@pytest.fixture(scope="session")
def swept(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Done]:
    """Run a sweep of six runs once. Return its working directory, which tests must not change, and its output."""
    folder = tmp_path_factory.mktemp("swept")
    return folder, type_in(*SMALL, *SWEEP, cwd=folder)


@pytest.fixture
def here(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Callable[..., Done]]:
    """Return a function that calls `run-experiment` in this process, with `tmp_path` as the working directory."""
    on_interrupt = signal.getsignal(signal.SIGINT)
    serve()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])

    def here(*arguments: str) -> Done:
        monkeypatch.setattr(sys, "argv", ["run-experiment", *arguments])
        with pytest.raises(SystemExit) as end:
            main()
        assert isinstance(end.value.code, int)
        return Done(end.value.code, *capsys.readouterr())

    yield here
    signal.signal(signal.SIGINT, on_interrupt)
