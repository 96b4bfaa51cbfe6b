"""Workers are really killed and frozen during runs with failures.collective=continue."""

import os
import resource
import signal

import pytest
from commandline import content, finish, rows, runs, start, the_run, type_in, until
from harness import configure
from refusals import refused
from replaying import replay

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.runs import checkpoints
from distsgd.runner.settings.identity import identity

pytestmark = pytest.mark.multiproc

MODEL = """
import os
import time

from torch import nn


class Braked(nn.Linear):
    def __init__(self):
        super().__init__(64, 10)

    def forward(self, x):
        if self.training and "RANK" in os.environ:  # a worker, and neither the launcher nor the replay
            time.sleep(0.15 * os.path.exists("brake"))
            assert not os.path.exists("bug"), "a bug in the model"
        return super().forward(x.flatten(1))
"""
CONTINUE = "failures.collective=continue"
PATIENT = "failures.detection_s=60"  # no healthy worker misses this, and a killed one is noticed at once
RUN = (
    *(CONTINUE, PATIENT, "model=braked:Braked", "device=cpu", "gpus_per_node=1"),
    *("steps=600", "evaluation.every_steps=200"),
)
DILOCO = ("algorithm=diloco", "algorithm.period=4", "nodes=2")
STREAMING = ("algorithm=streaming_diloco", "algorithm.period=4")


class Braking:
    """A run that trains slowly until `finished` is called."""

    def __init__(self, cwd, *typed):
        (cwd / "braked.py").write_text(MODEL)
        (cwd / "brake").touch()
        self.cwd, self.process = cwd, start(*RUN, *typed, cwd=cwd)
        until(lambda: runs(cwd), "the run has a folder")
        self.folder = the_run(cwd)
        self.board = Rendezvous(self.folder)
        until(lambda: self.board.record(0).get("step", 0) > 4, "it has trained for a while")

    def signal(self, rank, number):
        card = self.board.record(rank)
        os.kill(card["pid"], number)
        return card

    def wait_for_return(self, card):
        rank = card["rank"]
        until(lambda: self.board.newest().members.get(rank) not in (None, card["name"]), "it has joined again")
        until(lambda: self.board.record(rank).get("step", 0) > card["step"], "it trains again")

    def finished(self):
        (self.cwd / "brake").unlink()
        return finish(self.process)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("typed", "victim", "number"),
    [
        (DILOCO, 0, signal.SIGKILL),
        pytest.param(  # on a busy machine, the healthy worker may miss this real time limit too
            ("algorithm=allreduce", "nodes=2", "failures.detection_s=4"), 1, signal.SIGSTOP, marks=pytest.mark.slow
        ),
        pytest.param((*STREAMING, "compression=int4", "nodes=2"), 0, signal.SIGKILL, marks=pytest.mark.slow),
        pytest.param(("algorithm=eager_diloco", *DILOCO[1:]), 1, signal.SIGKILL, marks=pytest.mark.slow),
        pytest.param((*DILOCO[:2], "compression=top_k", "nodes=3"), 1, signal.SIGKILL, marks=pytest.mark.slow),
        pytest.param(("algorithm=sparseloco", "nodes=3"), 1, signal.SIGKILL, marks=pytest.mark.slow),
    ],
)
def test_the_simulator_gives_the_same_bits_for_the_same_absence(tmp_path, monkeypatch, typed, victim, number):
    run = Braking(tmp_path, *typed)
    card = run.signal(victim, number)
    if number == signal.SIGSTOP:
        until(lambda: run.board.present() == [0], "it is left out")
        assert "1 of 2 (away: 1)" in type_in("status", "--json", command="experiments", cwd=tmp_path).stdout
        run.signal(victim, signal.SIGCONT)
    run.wait_for_return(card)
    done = run.finished()
    assert (done.status, f"worker {victim} left" in done.stdout) == (0, True)
    summary, absences = content(run.folder / "summary.json"), content(run.folder / "absences.json")["absences"]
    assert absences[0][0] == victim
    assert summary["steps_lost"] == sum(last - before for _, before, last in absences) > 0
    assert summary["consensus_distance_max"] == 0
    assert [row["step"] for row in rows(run.folder / "evaluations.jsonl")] == [0, 200, 400, 600]
    assert (run.folder / f"log/rank-0000{victim}.log").read_text().count("step 0") == 1

    monkeypatch.syspath_prepend(tmp_path)
    simulated = replay([*RUN, *typed], absences)
    for key in ("loss_mean_model", "loss_workers_mean", "present_share", "steps_lost"):
        assert summary[key] == simulated[key], key
    table = type_in("table", "--format", "csv", command="experiments", cwd=tmp_path).stdout
    assert all(key in table for key in ("present_share", "steps_lost", "time_lost_s"))


@pytest.mark.slow
def test_gossip_loses_a_neighbour_and_gets_it_back(tmp_path):
    run = Braking(tmp_path, "algorithm=osgp", "nodes=3")
    run.wait_for_return(run.signal(1, signal.SIGKILL))
    assert run.finished().status == 0
    summary = content(run.folder / "summary.json")
    assert summary["top1_workers_mean"] > 0.9
    assert summary["consensus_distance_max"] < 0.01


@pytest.mark.slow
def test_a_signal_to_all_saves_a_checkpoint_from_which_all_resume(tmp_path):
    run = Braking(tmp_path, *DILOCO)
    for rank in (0, 1):
        run.signal(rank, signal.SIGUSR2)
    assert run.finished().status == 128 + signal.SIGUSR2
    assert type_in(*RUN, *DILOCO, cwd=tmp_path).status == 0
    assert content(run.folder / "summary.json")["restarts"] == 1
    assert all("checkpoint" in log.read_text() for log in run.folder.glob("log/rank-*.log"))


def test_the_last_worker_saves_at_once_and_admits_nobody_after_a_signal(tmp_path):
    run = Braking(tmp_path, "algorithm=diloco", "algorithm.period=590", "nodes=2")
    card = run.signal(0, signal.SIGKILL)
    until(lambda: '"step": 5,' in (run.folder / "rank-00001.jsonl").read_text(), "the second has trained as long")
    until(lambda: run.board.record(0).get("name") not in (None, card["name"]), "it waits to be admitted")
    for rank in (1, 0):
        run.signal(rank, signal.SIGUSR2)
    assert finish(run.process).status == 128 + signal.SIGUSR2
    assert 4 < checkpoints.newest(run.folder)["step"] < 590


@pytest.mark.slow
def test_a_worker_saves_before_it_leaves_if_the_first_is_frozen(tmp_path):
    run = Braking(tmp_path, "algorithm=diloco", "algorithm.period=590", "nodes=2", "failures.detection_s=200")
    run.signal(0, signal.SIGSTOP)
    run.signal(1, signal.SIGUSR2)
    until(lambda: not run.board.record(1), "the second has left")
    saved = checkpoints.newest(run.folder)
    for number in (signal.SIGUSR2, signal.SIGCONT):
        run.signal(0, number)
    assert finish(run.process).status == 128 + signal.SIGUSR2
    assert saved["step"] > 0


@pytest.mark.slow
def test_the_first_checkpoint_follows_the_first_average(tmp_path):
    run = Braking(tmp_path, *DILOCO, "checkpoint_every=500")
    until(lambda: checkpoints.newest(run.folder), "it has saved")
    assert run.finished().status == 0
    assert sorted(each.name for each in run.folder.glob("checkpoints/*")) == ["step-00000004", "step-00000500"]


@pytest.mark.slow
def test_a_worker_that_is_always_killed_fails_the_run(tmp_path):
    (tmp_path / "braked.py").write_text(f"{MODEL}\nif 'RANK' in os.environ:\n    os.kill(os.getpid(), 9)")
    done = type_in(*RUN, *DILOCO, cwd=tmp_path)
    assert done.status == 1
    assert "SIGKILL" in done.stdout


@pytest.mark.slow
def test_a_run_that_loses_all_workers_does_not_start_again_from_scratch(tmp_path):
    run = Braking(tmp_path, *DILOCO)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for rank in (0, 1):
            run.signal(rank, number)
    done = finish(run.process)
    assert (done.status, content(run.folder / "state.json")["status"]) == (1, "failed")
    assert "checkpoint_every" in done.stdout


def test_an_exception_fails_the_run(tmp_path):
    run = Braking(tmp_path, *DILOCO)
    (tmp_path / "bug").touch()
    done = finish(run.process)
    assert done.status == 1
    assert "a bug in the model" in done.stdout


def test_ctrl_c_stops_all_workers(tmp_path):
    run = Braking(tmp_path, *DILOCO)
    os.killpg(run.process.pid, signal.SIGINT)
    assert finish(run.process).status == 130
    assert content(run.folder / "state.json")["status"] == "interrupted"
    assert not run.board.present()


def test_a_run_that_may_lose_workers_is_another_run():
    assert identity(configure(CONTINUE)) != identity(configure())
    assert identity(configure(CONTINUE)) == identity(configure(CONTINUE, "failures.detection_s=3"))
    assert configure(CONTINUE, "gpus_per_node=2").gpus_per_worker == 2
    with refused("failures.collective", "contine", mentions="continue"):
        configure("failures.collective=contine", "launcher=local")
    with refused("failures.detection_s", -1):
        configure(CONTINUE, "failures.detection_s=-1")


@pytest.mark.slow
def test_a_disk_that_is_full_for_a_while_loses_nothing(tmp_path):
    run = Braking(tmp_path, *DILOCO, "checkpoint_every=4", "evaluation.every_steps=4", "steps=160")
    usual, pids = resource.getrlimit(resource.RLIMIT_FSIZE), [run.board.record(rank)["pid"] for rank in (0, 1)]
    for pid in pids:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, usual[1]))
    step = checkpoints.newest(run.folder)["step"] + 12
    until((run.folder / f"checkpoints/step-{step:08d}").exists, "checkpoints have failed")
    for pid in pids:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, usual)
    assert run.finished().status == 0
    assert [row["step"] for row in rows(run.folder / "evaluations.jsonl")] == [*range(0, 161, 4)]
    assert [row["step"] for row in rows(run.folder / "rank-00001.jsonl")][:160] == [*range(1, 161)]
