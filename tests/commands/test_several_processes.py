"""A worker of several real processes fails and returns as a unit."""

import os
import signal
from pathlib import Path

import pytest
from commandline import content, finish, rows, type_in
from test_real_failures import DILOCO, RUN, Braking

from distsgd.runner.runs import checkpoints

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

TWO_BY_TWO = (*DILOCO, "algorithm.worker=node", "gpus_per_node=2", "compression=int8")


def kill_second_process(run, worker, number):
    os.kill(run.board.record(worker, 1)["pid"], number)


def test_the_second_process_is_killed_and_its_worker_returns(tmp_path):
    run = Braking(tmp_path, *TWO_BY_TWO)
    first = run.board.record(1)
    kill_second_process(run, 1, signal.SIGKILL)
    run.wait_for_return(first)
    assert not Path(f"/proc/{first['pid']}").exists()
    assert "2 of 2" in type_in("status", "--json", command="experiments", cwd=tmp_path).stdout

    for worker in (0, 1):  # a signal to one process is enough for its worker
        kill_second_process(run, worker, signal.SIGUSR2)
    stopped = finish(run.process)
    assert (stopped.status, "worker 1 left" in stopped.stdout) == (128 + signal.SIGUSR2, True)
    step = checkpoints.newest(run.folder)["step"]
    (tmp_path / "brake").unlink()
    assert type_in(*RUN, *TWO_BY_TWO, cwd=tmp_path).status == 0

    summary, logs = content(run.folder / "summary.json"), sorted(run.folder.glob("log/rank-*.log"))
    assert (summary["workers"], summary["consensus_distance_max"], summary["restarts"]) == (2, 0, 1)
    assert summary["steps_lost"] > 0
    assert [row["step"] for row in rows(run.folder / "evaluations.jsonl")] == [0, 200, 400, 600]
    assert ["the state of a living worker" in log.read_text() for log in logs] == [False, False, True, True]
    assert all(f"step {step}, with the state of a checkpoint" in log.read_text() for log in logs)
