"""A job that is signalled, requeued or loses a node resumes from its checkpoint and reaches the same result."""

import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from commands.commandline import content, runs, the_run, type_in
from continued import fields, last_parts, numbers
from slurm.waiting import until

from distsgd.runner.runs import checkpoints

BOX = Path(__file__).parents[2] / "scripts/slurm_box"
RUN = ("nodes=2", "gpus_per_node=1", "device=cpu", "model.hidden=[16]", "batch_size=8", "epochs=12")
RUN = (*RUN, "evaluation.every=4", "optimizer.weight_decay=0.01", "checkpoint_every=20")
ON_SLURM = ("launcher=slurm", "launcher.mem=3G", "launcher.time=20")
SGP = ("algorithm=sgp", "algorithm.overlap=1", "algorithm.merge=exact")
HIER_AVG = ("algorithm=hier_avg", "algorithm.K1=2", "algorithm.K2=4", "algorithm.S=1")


def warn(run: Path) -> None:
    subprocess.run(["scancel", "--signal=USR2", job(run)], check=True)


def requeue(run: Path) -> None:
    subprocess.run(["scontrol", "requeue", job(run)], check=True)


def preempt(run: Path) -> None:
    """Take all nodes with a job of higher priority."""
    command = ["sbatch", "--parsable", "--nodes=4", "--exclusive", "--time=5", "--output=/dev/null", "--wrap=sleep 3"]
    subprocess.run(command, check=True, capture_output=True)


def kill_node(run: Path) -> None:
    """Kill the job's second node, then boot it again."""
    node = "n" + str(content(run / "state.json")["nodes"]).rstrip("]")[-1]
    subprocess.run([BOX, "kill", node], check=True)
    time.sleep(1)
    subprocess.run([BOX, "revive", node], check=True)


def job(run: Path) -> str:
    return str(content(run / "job.json")["job"])


def disturbed(method: tuple[str, ...], happens: Callable[[Path], None], folder: Path, *more: str) -> Path:
    """Submit a run, disturb it after its first checkpoint, and return its folder once it has finished."""
    done = type_in(*RUN, *ON_SLURM, *method, *more, cwd=folder)
    assert done.status == 0, done.stderr
    run = the_run(folder)
    until(lambda: checkpoints.newest(run) is not None, run)
    happens(run)
    until(lambda: (run / "summary.json").exists(), run)
    assert content(run / "summary.json")["restarts"] >= 1
    return run


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Callable[[tuple[str, ...]], Path]:
    """Return a function that trains the same run locally, without interruption."""
    known: dict[tuple[str, ...], Path] = {}

    def run(method: tuple[str, ...]) -> Path:
        if method not in known:
            folder = tmp_path_factory.mktemp("whole")
            done = type_in(*RUN, "launcher=local", *method, cwd=folder)
            assert done.status == 0, done.stderr
            known[method] = the_run(folder)
        return known[method]

    return run


def test_a_preempted_job_resumes(slurm: Path, whole: Callable[[tuple[str, ...]], Path]) -> None:
    run = disturbed(SGP, preempt, slurm, "launcher.partition=preemptible")
    assert numbers(run) == numbers(whole(SGP))


def test_a_routed_job_that_is_preempted_without_a_grace_time_resumes(slurm, whole):
    """It asks for more time than the default partition has, and the cluster sends it to `long`."""
    run = disturbed(SGP, preempt, slurm, "launcher.time=2:00:00")
    assert numbers(run) == numbers(whole(SGP))


def test_a_job_that_hits_its_time_limit_resumes(slurm: Path) -> None:
    """The tasks have no SLURM commands on their PATH, as in a container."""
    typed = (*RUN, *ON_SLURM, *SGP, "checkpoint_every=null", "epochs=40", "evaluation.every=20")
    typed = (*typed, f"launcher.python='env PATH=/nowhere {sys.executable}'")
    done = type_in(*typed, "launcher.time=1", "launcher.signal=USR1", "launcher.signal_delay_s=20", cwd=slurm)
    assert done.status == 0, done.stderr
    run = the_run(slurm)
    until((run / "rank-00000.jsonl").exists, run)
    # Suspend the tasks, or a fast machine would finish before the signal. SLURM resumes them when it sends it.
    subprocess.run(["scancel", "--signal=STOP", job(run)], check=True)
    until(lambda: checkpoints.newest(run) is not None, run)
    reasons: list[str] = []  # state.json has a reason only between the checkpoint and the restart
    until(lambda: reasons.extend(filter(None, [content(run / "state.json")["reason"]])) or bool(reasons), run)
    until(lambda: (run / "summary.json").exists(), run)
    assert "after SIGUSR1" in reasons[0]
    assert content(run / "summary.json")["restarts"] >= 1


def test_only_the_signalled_run_of_a_sweep_restarts(slurm: Path) -> None:
    typed = ("-m", "nodes=1", "gpus_per_node=1", "device=cpu", "model.hidden=[8]", "epochs=100000", "seed=0,1,2")
    done = type_in(*typed, *ON_SLURM, cwd=slurm)
    assert done.status == 0, done.stderr
    cells = sorted(runs(slurm), key=job)
    for run in cells:
        until((run / "evaluations.jsonl").exists, run)
    for run in cells[1:]:
        warn(run)
    for run in cells[1:]:
        until(lambda run=run: content(run / "state.json")["restarts"] == 1, run)  # type: ignore[misc]
    assert [content(run / "state.json")["restarts"] for run in cells] == [0, 1, 1]


# A signal saves a checkpoint at an arbitrary step. Restarting torch's gradient reducer there may change the last bit
# of its sums, so these methods are ones that do not use it.
@pytest.mark.parametrize("happens", [warn, requeue, kill_node])
@pytest.mark.parametrize("method", [SGP, HIER_AVG], ids=["sgp", "hier_avg"])
def test_an_interrupted_run_gives_the_same_results(
    method: tuple[str, ...], happens: Callable[[Path], None], slurm: Path, whole: Callable[[tuple[str, ...]], Path]
) -> None:
    run = disturbed(method, happens, slurm)
    assert numbers(run) == numbers(whole(method))
    assert runs(slurm) == [run]


@pytest.mark.parametrize("happens", [warn, kill_node])
def test_no_exchange_is_lost_from_the_centre(happens: Callable[[Path], None], slurm: Path) -> None:
    run = disturbed(("algorithm=easgd", "algorithm.tau=3"), happens, slurm)
    *workers, centre = map(fields, last_parts(run))
    assert centre["k"] == sum(-(-worker["k"] // 3) for worker in workers)


def test_both_sides_of_every_average_are_kept(slurm: Path) -> None:
    run = disturbed(("algorithm=adpsgd",), requeue, slurm)
    active, passive = map(fields, last_parts(run))
    assert passive["averages"] == active["begun"] > 0
