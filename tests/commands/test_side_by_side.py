"""A sweep's simulations run in parallel. That changes no result, and failed or stopped runs are reported."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from commandline import SMALL, Command, Done, content, finish, runs, start, type_in, until

from distsgd.runner.machine import locks
from distsgd.runner.runs.folder import RunFolder

SWEEP = ("-m", "launcher=simulated", *SMALL, "algorithm=sgp,allreduce", "nodes=4", "gpus_per_node=1", "seed=0,1")
ENDLESS = ("-m", "launcher=simulated", "nodes=2", "gpus_per_node=1", "epochs=100000")
LONG = (*ENDLESS, "model.hidden=[16],[17],[18],[19]")  # four stacks
STACK = ("-m", "launcher=simulated", "launcher.at_once=1", "nodes=2", "gpus_per_node=1", "epochs=1")
UNLUCKY = """
import os, signal, time
from distsgd.runner.main import main
from distsgd.runner.launchers import process
from distsgd.runner.simulator import run as engines

def in_turn(runs, device):
    print("seeds", *(config.seed for config, _ in runs))
    for config, folder in runs:
        if config.seed == 1:
            {mishap}
        engines.simulate_together([(config, folder)], device)

process.simulate_together = in_turn
if __name__ == "__main__":
    main()
"""

Here = Callable[..., Done]


def recorded(folder: Path) -> dict[str, bytes]:
    """Return the contents of each run's metric files."""
    names = ("evaluations.jsonl", "summary.json", "rank-00000.jsonl")
    return {f"{run.name}/{name}": (run / name).read_bytes() for run in folder.glob("runs/*/*") for name in names}


@pytest.mark.slow
def test_runs_are_the_same_one_at_a_time_and_three(tmp_path: Path, here: Here) -> None:
    found = []
    for at_once in (1, 3):
        done = here(*SWEEP, f"launcher.at_once={at_once}", f"results_dir={at_once}")
        assert (done.status, done.stderr) == (0, "")
        found.append(recorded(tmp_path / str(at_once)))
        ended = [line.partition(" ")[0] for line in done.lines if " per epoch  " in line]
        assert sorted(ended) == ["[1/4]", "[2/4]", "[3/4]", "[4/4]"]
    assert found[0] == found[1]
    assert len(found[0]) == 12
    again = here(*SWEEP, "results_dir=1")
    assert sum("already finished, skipped" in line for line in again.lines) == 4


def test_one_that_fails_stops_no_other(tmp_path: Path, here: Here) -> None:
    (tmp_path / "mine.py").write_text(
        "import multiprocessing\n"
        "from torch import nn\n"
        "def linear(shape, classes, fails=False):\n"
        "    if fails and multiprocessing.parent_process():  # not where it is tried first\n"
        "        raise OSError('no such luck')\n"
        "    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))\n"
    )
    (tmp_path / "conf/model").mkdir(parents=True)
    (tmp_path / "conf/model/mine.yaml").write_text("_target_: mine.linear\nfails: false\n")
    line = ("launcher=simulated", "nodes=2", "gpus_per_node=1", "epochs=1", "model=mine", "--config-dir", "conf")
    bad = here("-m", *line, "model.fails=true,false", "launcher.at_once=2")
    assert "no such luck" in bad.stdout
    assert bad.status == 1
    assert sum("failed" in line for line in bad.lines) == 1
    assert sum("per epoch" in line for line in bad.lines) == 1


@pytest.mark.parametrize("to_all", [True, False])
def test_stopping_stops_all_and_begins_no_more(to_all: bool, tmp_path: Path) -> None:
    process = start(*LONG, "launcher.at_once=2", cwd=tmp_path)

    def both_train() -> bool:
        files = [run / "rank-00000.jsonl" for run in runs(tmp_path)]
        return len(files) == 2 and all(file.exists() and file.stat().st_size for file in files)

    until(both_train, "two runs train")
    if to_all:
        for _ in range(2):
            os.killpg(process.pid, signal.SIGINT)  # as a terminal does, twice
            time.sleep(0.1)
    else:
        process.send_signal(signal.SIGTERM)
    done = finish(process)  # nothing is left behind
    number = signal.SIGINT if to_all else signal.SIGTERM
    assert (done.status, done.stderr) == (128 + number, "")
    assert sum(f"stopped by {number.name}; the same command runs it again" in line for line in done.lines) == 2
    states = [content(run / "state.json") for run in runs(tmp_path)]
    assert [state["status"] for state in states] == ["interrupted"] * 2


def start_unlucky(folder: Path, mishap: str, seeds: str = "0,1,2") -> Command:
    """Start a sweep whose stack trains its runs in turn, and meets with a mishap at seed 1."""
    (folder / "unlucky.py").write_text(UNLUCKY.format(mishap=mishap))
    return start(str(folder / "unlucky.py"), *STACK, f"seed={seeds}", cwd=folder, command="python")


def by_seed(folder: Path) -> list[RunFolder]:
    return sorted(map(RunFolder, runs(folder)), key=lambda run: run.config().seed)


@pytest.mark.parametrize(
    ("mishap", "reason"),
    [("raise ValueError('no such luck')", "no such luck"), ("os.kill(os.getpid(), signal.SIGKILL)", "memory ran out")],
)
def test_a_run_that_fails_in_a_stack_harms_no_other(mishap: str, reason: str, tmp_path: Path) -> None:
    done = finish(start_unlucky(tmp_path, mishap))
    assert (done.status, done.stderr) == (1, "")
    assert sum("a stack of 3 runs ended early" in line for line in done.lines) == 1
    assert [sum(words in line for line in done.lines) for words in (": failed", " per epoch  ")] == [1, 2]
    first, unlucky, last = by_seed(tmp_path)
    assert [run.state()["status"] for run in (first, unlucky, last)] == ["finished", "failed", "finished"]
    assert reason in unlucky.state()["reason"]
    assert "seeds 0 1 2" in first.log_file(0).read_text()
    assert last.log_file(0).read_text() == "seeds 2\n"
    assert not first.error_file(0).exists()


def test_ctrl_c_keeps_the_finished_runs_of_a_stack(tmp_path: Path) -> None:
    process = start_unlucky(tmp_path, "time.sleep(1000)")
    pattern = "results/runs/*/*/state.json"
    until(lambda: any("finished" in path.read_text() for path in tmp_path.glob(pattern)), "one has ended")
    first, *others = by_seed(tmp_path)
    os.killpg(process.pid, signal.SIGINT)
    done = finish(process)
    assert (done.status, done.stderr) == (130, "")
    assert sum("stopped by SIGINT; the same command runs it again" in line for line in done.lines) == 2
    assert [run.state()["status"] for run in (first, *others)] == ["finished", "interrupted", "interrupted"]
    assert all("seeds 0 1 2" in run.log_file(0).read_text() for run in others)
    assert not [*tmp_path.glob("results/runs/*/.*.lock")]


def test_a_stack_leaves_out_finished_and_locked_runs(tmp_path: Path) -> None:
    finish(start_unlucky(tmp_path, "raise ValueError", seeds="0,1"))
    with locks.lock(by_seed(tmp_path)[1].path):
        done = finish(start_unlucky(tmp_path, "raise ValueError", seeds="0,1,2,3"))
    assert done.status == 0
    assert "seed 0: already finished, skipped" in done.stdout
    assert "seed 1: is running in another process, skipped" in done.stdout
    assert "seeds 2 3\n" in by_seed(tmp_path)[3].log_file(0).read_text()


def test_killing_the_launcher_ends_all(tmp_path: Path) -> None:
    process = start(*LONG, "launcher.at_once=2", cwd=tmp_path)
    until(lambda: len(list(tmp_path.glob("results/runs/*/*/rank-00000.jsonl"))) == 2, "two runs have begun")
    process.kill()
    assert finish(process).status == -signal.SIGKILL  # and nothing is left behind


def test_a_summary_that_cannot_be_read_is_made_again(tmp_path: Path, here: Here) -> None:
    line = (*SMALL, "launcher=simulated", "nodes=2", "gpus_per_node=1")
    here(*line)
    [run] = runs(tmp_path)
    whole = (run / "summary.json").read_bytes()
    (run / "summary.json").write_bytes(whole[:100])
    assert "summary.json: no valid JSON" in here(*line).stdout
    assert (run / "summary.json").read_bytes() == whole
    [earlier] = run.parent.glob(".earlier/*")
    assert (earlier / "summary.json").read_bytes() == whole[:100]


def test_several_studies_share_their_runs(tmp_path: Path) -> None:
    done = type_in(
        *(
            "experiment=sgp/scaling,sgp/slow_nodes",
            "algorithm=sgp",
            "nodes=4",
            "problem.train_samples=25600",
            "dry_run=true",
        ),
        cwd=tmp_path,
    )
    headings = [line for line in done.lines if line.startswith("# ")]
    assert len(headings) == len({line.split()[-1] for line in headings}) > 3
    assert len({line.partition(":")[0] for line in headings}) == len(headings)  # each says how it differs
