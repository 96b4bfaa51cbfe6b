"""With failures.collective=continue, a run outlives killed workers, dead nodes and preemption."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
from commands.commandline import content, the_run, type_in
from slurm.waiting import until

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.launchers import queue
from distsgd.runner.runs import checkpoints

BOX = Path(__file__).parents[2] / "scripts/slurm_box"
RUN = ("algorithm=local_sgd", "failures.collective=continue", "nodes=3", "gpus_per_node=1", "device=cpu")
RUN = (*RUN, "model._target_=paced.Paced", "steps=1600", "evaluation.every_steps=800")
RUN = (*RUN, "launcher=slurm", "launcher.mem=3G", "launcher.time=20")
PACED = '''
import os, time, torch

class Paced(torch.nn.Linear):
    """Takes its time until the file `hurry` exists, so that the run outlasts the test's failures on any machine."""

    def __init__(self, **_):
        super().__init__(64, 10)

    def forward(self, x):
        if self.training and not os.path.exists("hurry"):
            time.sleep(0.2)
        return super().forward(x.flatten(1))
'''


def submit(folder: Path, *more: str) -> str:
    (folder / "paced.py").write_text(PACED)
    done = type_in(*{word.partition("=")[0]: word for word in (*RUN, *more)}.values(), cwd=folder)
    assert done.status == 0, done.stderr
    return done.stdout


def until_present(run: Path, *ranks: int) -> None:
    until(lambda: tuple(Rendezvous(run).newest().members) == tuple(Rendezvous(run).present()) == ranks, run)


def until_trained_without_the_first(run: Path) -> None:
    until_present(run, 1)
    step = Rendezvous(run).record(1)["step"]
    until(lambda: Rendezvous(run).record(1)["step"] > step + 20, run)


def until_back(run: Path, rank: int, old_name: str) -> None:
    until(lambda: Rendezvous(run).newest().members.get(rank, old_name) != old_name, run)


def listed(job: str) -> queue.Job:
    return queue.jobs([job])[job]


@contextmanager
def dead(node: str) -> Iterator[None]:
    subprocess.run([BOX, "kill", node], check=True)
    try:
        yield
    finally:
        subprocess.run([BOX, "revive", node], check=True)


def finish(run: Path, folder: Path, *jobs: str) -> None:
    (folder / "hurry").touch()
    until(lambda: not any(listed(job).alive for job in jobs), run)
    assert content(run / "state.json")["status"] == "finished"
    assert 0 < content(run / "summary.json")["present_share"] < 1


def test_one_job_survives_kills_and_a_dead_node_and_resumes_after_its_time_limit(slurm: Path) -> None:
    submit(slurm, "launcher.nodelist=[n1,n2,n3]")
    run = the_run(slurm)
    job, board = content(run / "job.json")["job"], Rendezvous(run)
    until_present(run, 0, 1, 2)

    worker, other = board.record(0), board.record(1)
    task = next(each.pid for each in psutil.Process(other["pid"]).parents() if each.parent().name() == "sh")
    for process in (worker["pid"], task):
        os.kill(process, signal.SIGKILL)
    until_back(run, 0, worker["name"])
    until_back(run, 1, other["name"])
    with dead("n3"):
        until_present(run, 0, 1)
    assert (listed(job).state, content(run / "state.json")["restarts"]) == ("RUNNING", 0)

    subprocess.run(["scancel", "--signal=USR2", job], check=True)
    until(lambda: content(run / "state.json")["status"] == "queued", run)
    step = (checkpoints.newest(run) or {})["step"]
    assert f"step {step}," in content(run / "state.json")["reason"]
    until_present(run, 0, 1, 2)
    finish(run, slurm, job)
    assert listed(job).state == "COMPLETED"
    assert content(run / "summary.json")["restarts"] == content(run / "state.json")["restarts"] == 1
    for rank in range(3):
        assert f"step {step}, with the state of a checkpoint" in (run / f"log/rank-{rank:05d}.log").read_text()


def test_a_job_with_two_processes_per_worker_is_requeued_and_ends_without_the_node_of_its_script(slurm: Path) -> None:
    submit(slurm, "nodes=2", "gpus_per_node=2", "algorithm.worker=node", "launcher.exclude=[n3,n4]")
    run = the_run(slurm)
    job, board = content(run / "job.json")["job"], Rendezvous(run)
    until(lambda: board.record(1).get("step"), run)
    name = board.record(1)["name"]
    os.kill(board.record(1, 1)["pid"], signal.SIGKILL)
    until_back(run, 1, name)
    until(lambda: all("a living worker" in (run / f"log/rank-{rank:05d}.log").read_text() for rank in (2, 3)), run)
    with dead("n1"):
        until_trained_without_the_first(run)
        subprocess.run(["scancel", "--signal=USR2", job], check=True)
        until(lambda: listed(job).waiting, run)
    until_present(run, 0, 1)
    with dead("n1"):
        until_trained_without_the_first(run)
        finish(run, slurm, job)
    assert content(run / "summary.json")["restarts"] == 1


def test_independent_workers_survive_a_dead_node_and_preemption(slurm: Path) -> None:
    own_jobs = ("launcher.independent=true", "launcher.partition=preemptible", "launcher.exclusive=true")
    submit(slurm, *own_jobs, "launcher.exclude=n4")
    run = the_run(slurm)
    jobs, board = [worker["job"] for worker in content(run / "job.json")["workers"]], Rendezvous(run)
    until_present(run, 0, 1, 2)

    urgent = ["sbatch", f"--nodelist={listed(jobs[1]).nodes}", "--exclusive", "--output=/dev/null", "--wrap=true"]
    subprocess.run(urgent, check=True, capture_output=True)
    with dead(listed(jobs[0]).nodes):
        until_present(run, 2)
        assert content(run / "state.json")["status"] == "running"
    until_present(run, 0, 1, 2)

    survivor = board.record(0)["name"]
    subprocess.run(["scancel", jobs[2]], check=True)
    until(lambda: not listed(jobs[2]).alive, run)
    assert "worker 2 submitted again" in submit(slurm, *own_jobs, "+launcher.additional_parameters={begin: now+1hour}")
    *kept, late = [worker["job"] for worker in content(run / "job.json")["workers"]]
    assert (kept, board.record(0)["name"]) == (jobs[:2], survivor)

    finish(run, slurm, *kept, late)
    assert [listed(job).state for job in (*kept, late)] == ["COMPLETED", "COMPLETED", "CANCELLED"]
    assert content(run / "summary.json")["restarts"] == 0
    for rank in (0, 1):
        assert "with the state of a living worker" in (run / f"log/rank-{rank:05d}.log").read_text()
