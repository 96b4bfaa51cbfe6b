"""One run can span several machines without a scheduler. Two launchers on this machine stand in for them."""

import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from commandline import SMALL, Done, content, finish, rows, start, the_run, type_in, until
from networks.reserved_port import reserved_port

pytestmark = pytest.mark.multiproc

RUN = (*SMALL, "algorithm=sgp", "nodes=2", "gpus_per_node=2", "launcher=local", "launcher.open=true")


def on_node(rank: int, rendezvous: str) -> tuple[str, str]:
    return f"launcher.rendezvous={rendezvous}", f"launcher.node_rank={rank}"


def scores(run: Path) -> list[dict[str, Any]]:
    """Return a run's evaluations without their times."""
    return [{key: value for key, value in row.items() if key != "time_s"} for row in rows(run / "evaluations.jsonl")]


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, list[Done]]:
    """Run with two launchers, starting node 1 first."""
    folder, rendezvous = tmp_path_factory.mktemp("both"), f"127.0.0.1:{reserved_port()}"
    launchers = [start(*RUN, *on_node(rank, rendezvous), cwd=folder) for rank in (1, 0)]
    return folder, [finish(launcher) for launcher in reversed(launchers)]


@pytest.mark.slow
def test_they_make_one_run(both: tuple[Path, list[Done]]) -> None:
    folder, [node_0, node_1] = both
    assert (node_0.status, node_0.stderr) == (0, "")
    assert (node_1.status, node_1.stderr) == (0, "")
    run = the_run(folder)
    assert content(run / "state.json")["status"] == "finished"
    assert len(list(run.glob("rank-*.jsonl"))) == 4
    assert content(run / "summary.json")["workers"] == 2
    assert "(mean model)" in node_0.lines[-1]
    assert f"node 1 has finished  {run.relative_to(folder)}" in node_1.lines[-1]


@pytest.mark.slow
def test_it_is_the_run_of_one_launcher(both: tuple[Path, list[Done]], tmp_path: Path) -> None:
    assert type_in(*RUN, cwd=tmp_path).status == 0
    one, two = the_run(tmp_path), the_run(both[0])
    assert one.name == two.name  # the same identity
    assert scores(one) == scores(two)  # to the last bit


def test_a_node_that_nobody_joins_can_be_interrupted_and_gives_up(tmp_path: Path, here: Callable[..., Done]) -> None:
    rendezvous = f"127.0.0.1:{reserved_port()}"
    alone = start(*RUN, *on_node(0, rendezvous), cwd=tmp_path)
    until(lambda: list(tmp_path.glob("results/runs/*/*/state.json")), "node 0 waits")
    until(lambda: content(the_run(tmp_path) / "state.json")["status"] == "queued", "node 0 says so")
    alone.send_signal(signal.SIGINT)
    assert finish(alone).status == 130
    assert content(the_run(tmp_path) / "state.json")["status"] == "interrupted"

    impatient = here(*RUN, *on_node(1, rendezvous), "launcher.timeout_s=1")
    assert impatient.status == 1
    assert any("node 0" in line and "launcher.timeout_s=1" in line for line in impatient.lines)
    assert content(the_run(tmp_path) / "state.json")["status"] == "interrupted"  # only node 0 writes the state
