"""What a SLURM task does around its worker: the run's state, requeueing, and jobs that are no longer needed."""

import signal
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_slurm import FakeSlurm
from test_independent_workers import ONE_JOB, slurm, submit  # noqa: F401

from distsgd.core.elastic.rendezvous import Rendezvous, View
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import slurm_worker
from distsgd.runner.launchers.slurm_environment import AGAIN, UNNEEDED
from distsgd.runner.launchers.slurm_task import WorkerTask
from distsgd.runner.launchers.slurm_worker import Keeper
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder

Incarnation = Callable[[Callable[[], int | None]], object]  # stands for a worker, and gets the supervisor's `must_stop`


class Task:
    """Runs a task in this process. A function stands for its worker."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.patch, self.signals = monkeypatch, SimpleNamespace(number=None)
        variables = {"SLURM_JOB_NODELIST": "n1", "SLURM_CLUSTER_NAME": "here", AGAIN: "again", UNNEEDED: "unneeded"}
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        for name, value in {"SIGNALS": self.signals, "LOOK_S": 0, "UNTIL_KILLED_S": 0, "LEAST_PATIENCE_S": 0}.items():
            monkeypatch.setattr(slurm_worker, name, value)
        monkeypatch.setattr(Keeper, "_start_fork_server", lambda _: None)

    def serve(self, run: RunFolder, life: Incarnation, job: str = "1_0") -> object:
        """Return the task's exit status."""
        self.signals.number = None
        self.patch.setenv("SLURM_JOB_ID", job)
        self.patch.setattr(slurm_worker, "supervise", lambda *arguments: life(arguments[4]))
        try:
            Keeper(run, 0, 0, is_independent="_" in job).serve()
        except SystemExit as stop:
            return stop.code
        return 0

    def signalled(self, number: int) -> Incarnation:
        return lambda _: setattr(self.signals, "number", number)


@pytest.fixture
def task(slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch) -> Task:  # noqa: F811
    return Task(monkeypatch)


def never(_: object) -> None:
    pytest.fail("the worker was started")


def another_worker(run: RunFolder) -> Rendezvous:
    (board := Rendezvous(run.path)).announce(1, name="b")
    board.propose(View(0, {1: "b"}))
    return board


def checkpoint(run: RunFolder, step: int) -> None:
    checkpoints.save(run.path, step, 0, {})
    checkpoints.complete(run.path, step)


@pytest.mark.parametrize("number", [signal.SIGUSR2, signal.SIGTERM])
def test_the_run_is_queued_only_when_the_last_worker_has_left(task: Task, number: int) -> None:
    [run] = submit()
    board = another_worker(run)
    task.serve(run, task.signalled(number))
    assert (run.status(), Path("again").exists()) == ("running", True)  # after SIGTERM, only if SLURM never kills it
    board.withdraw(1)
    checkpoint(run, 7)
    task.serve(run, task.signalled(number))
    assert (run.status(), "step 7" in run.state()["halted"]) == ("queued", True)


def test_without_requeue_the_time_limit_interrupts_the_run(task: Task) -> None:
    [run] = submit((*ONE_JOB, "launcher.requeue=false"))
    assert task.serve(run, task.signalled(signal.SIGUSR2), "1") == 1
    assert (run.status(), Path("again").exists()) == ("interrupted", False)


def test_a_cancelled_run_stays_cancelled(task: Task) -> None:
    [run] = submit()
    task.serve(run, lambda stop: (run.write_state("interrupted"), task.signalled(signal.SIGTERM)(stop)))
    assert (run.status(), Path("again").exists()) == ("interrupted", False)


@pytest.mark.parametrize("member", [0, 1])
@pytest.mark.parametrize("command", ["requeue", "cancel"])
def test_a_task_ends_its_job_if_the_node_of_the_batch_script_is_away(task: Task, member: int, command: str) -> None:
    [run] = submit(ONE_JOB)
    called: list[object] = []
    task.patch.setattr(slurm_worker.queue, command, called.append)

    def life(must_stop: Callable[[], int | None]) -> None:
        Rendezvous(run.path).propose(View(0, {member: "a"}))
        must_stop()
        task.signalled(signal.SIGUSR2)(must_stop) if command == "requeue" else run.summary_file.write_text("{}")

    task.serve(run, life, "1")
    assert len(called) == member
    assert Path("again").exists() == (command == "requeue" and not called)


def test_a_living_worker_corrects_the_state_and_any_worker_finishes_the_run(task: Task) -> None:
    [run] = submit()

    def life(must_stop: Callable[[], int | None]) -> None:
        run.write_state("queued")
        assert (must_stop(), run.status()) == (None, "running")
        run.summary_file.write_text("{}")

    Path("again").touch()
    assert task.serve(run, life) == task.serve(run, never) == 0
    assert (run.state()["status"], Path("again").exists()) == ("finished", False)
    assert Path("unneeded").read_text() == "1_0 1_1 1_2"


def test_a_failure_is_recorded_and_stops_the_other_jobs(task: Task) -> None:
    [run] = submit()

    def fail(_: object) -> None:
        raise RunFailedError("a bug")

    def other(must_stop: Callable[[], int | None]) -> None:
        assert task.serve(run, fail) == 1
        assert must_stop() is not None

    assert task.serve(run, other) == task.serve(run, never) == 1
    assert (run.status(), run.state()["reason"], Path("unneeded").exists()) == ("failed", "a bug", True)


def test_each_task_gives_its_worker_the_gpu_of_its_place(task: Task) -> None:
    [run] = submit((*ONE_JOB, "gpus_per_node=2", "algorithm.worker=gpu"))
    started = []

    def supervise(folder: Path, ranks: list[int], *more: object) -> None:
        started.append((ranks, more[-1]))
        run.summary_file.write_text("{}")

    task.patch.setattr(slurm_worker, "supervise", supervise)
    for name, value in {"JOB_ID": "1", "PROCID": "3", "LOCALID": "1"}.items():
        task.patch.setenv(f"SLURM_{name}", value)
    WorkerTask(str(run.path))._serve(run)
    assert started == [([3], 1)]


def test_a_finished_run_is_copied_to_its_trackers(task: Task) -> None:
    [run] = submit((*ONE_JOB, "tensorboard=true"))
    copied = []
    task.patch.setattr(slurm_worker.tracking, "catch_up", lambda _, folder: copied.append(folder))
    task.serve(run, lambda _: run.summary_file.write_text("{}"), "1")
    assert copied == [run.path]


def test_a_job_that_was_replaced_touches_nothing(task: Task) -> None:
    [run] = submit()
    before = run.state()
    task.serve(run, never, "9_0")
    assert (run.state(), Path("unneeded").exists()) == (before, False)


def test_a_slow_worker_is_given_up_unless_it_has_the_only_state(task: Task) -> None:
    [run] = submit((*ONE_JOB, "launcher.signal_delay_s=0"))

    def life(must_stop: Callable[[], int | None]) -> None:
        task.signals.number = signal.SIGUSR2
        assert must_stop() == signal.SIGUSR2
        another_worker(run)
        must_stop()
        pytest.fail("the task still waits")

    assert (task.serve(run, life, "1"), Path("again").exists()) == (0, True)


@pytest.mark.parametrize("can_resume", [True, False])
def test_a_requeued_job_forgets_its_old_team_once_and_only_with_a_checkpoint(task: Task, can_resume: bool) -> None:
    [run] = submit(ONE_JOB)
    board = another_worker(run)
    if can_resume:
        checkpoint(run, 7)
    task.patch.setenv("SLURM_RESTART_COUNT", "1")
    task.serve(run, task.signalled(signal.SIGUSR2), "1")
    assert board.present() == ([] if can_resume else [1])
    another_worker(run)
    task.serve(run, task.signalled(signal.SIGUSR2), "1")
    assert board.present() == [1]


def test_a_task_that_gives_up_leaves_the_run_to_the_others(task: Task) -> None:
    [run] = submit()
    another_worker(run)

    def fail(_: object) -> None:
        raise RunFailedError("a broken GPU")

    assert "WORKER 0 IS GIVEN UP" in str(task.serve(run, fail))
    assert (run.status(), Path("unneeded").exists(), Path("again").exists()) == ("running", False, False)
