"""Tests how the state of a run follows from SLURM's output. The samples come from SLURM 22.05."""

import json
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from fake_runs import write_run
from torch.distributed import TCPStore

from distsgd.runner.commands.options import settled
from distsgd.runner.errors import QueueError
from distsgd.runner.launchers import jobs, queue
from distsgd.runner.launchers.diagnosis import rank_of, verdict
from distsgd.runner.launchers.failures import LOST_CONNECTION
from distsgd.runner.machine import locks
from distsgd.runner.runs.files import read_json, write_json
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

SQUEUE = """\
1_[2-5%2]|PENDING|JobArrayTaskLimit||2:00
1_0|RUNNING|None|n1|1:59
17|PENDING|Nodes required for job are DOWN, DRAINED or reserved for jobs in higher priority partitions||3:00:00
29|CANCELLED|None|n[1-2]|1:54
33|COMPLETING|BeginTime|n[1,3-4]|UNLIMITED
"""

BEGINS = "distsgd: job 4 begins\n"
KILLED = """\
srun: error: n2: task 3: Killed
srun: launch/slurm: _step_signal: Terminating StepId=4.0
srun: error: n2: task 2: Terminated
srun: error: n1: tasks 0-1: Killed
srun: Force Terminated StepId=4.0
"""
NOT_ENDED_BY_SRUN = """\
srun: error: n2: task 2: Exited with exit code 1
srun: error: n2: task 3: Segmentation fault
srun: error: n1: tasks 0-1: Exited with exit code 1
"""
LEFT = KILLED.replace("task 3: Killed", "task 3: Exited with exit code 3")
BEFORE_IT_WAS_A_RANK = """\
Traceback (most recent call last):
  File "<frozen runpy>", line 198, in _run_module_as_main
ModuleNotFoundError: No module named 'submitit'
"""
OVER_MEMORY = """\
slurmstepd-n1: error: Exceeded job memory limit
srun: Job step aborted: Waiting up to 12 seconds for job step to finish.
srun: error: n1: tasks 0-1: Killed
srun: launch/slurm: _step_signal: Terminating StepId=4.0
srun: error: n2: tasks 2-3: Killed
"""
BY_NODE = "slurmstepd-n2: error: StepId=4.0 exceeded memory limit (487391232 > 314572800), being killed\n"
CGROUPS = "srun: error: n2: task 3: Out Of Memory\nsrun: launch/slurm: _step_signal: Terminating StepId=4.0\n"
TIME_LIMIT = """\
slurmstepd-n1: error: *** JOB 4 ON n1 CANCELLED AT 2026-11-22T17:04:04 DUE TO TIME LIMIT ***
srun: Job step aborted: Waiting up to 12 seconds for job step to finish.
srun: got SIGCONT
srun: forcing job termination
srun: error: n1: task 0: Terminated
"""
SCANCEL = TIME_LIMIT.replace(" DUE TO TIME LIMIT", "").replace("Terminated", "Killed")
BY_SIGNAL = SCANCEL.replace(" ***", " DUE to SIGNAL Terminated ***")
SRUN = "srun: error: Invalid MPI type\n"
DISABLED = "Requested operation is presently disabled for job 4"
RESUMES = "`experiments resubmit` resumes the run"
NOT_AGAIN = f"distsgd: job 4 is not queued again: {DISABLED}\ndistsgd: job 4 ends\n"
REQUEUE = TIME_LIMIT.replace("TIME LIMIT", "JOB REQUEUE")
PREEMPTION = TIME_LIMIT.replace("TIME LIMIT", "PREEMPTION")
NODE_FAILURE = """\
slurmstepd-n1: error: *** JOB 4 ON n1 CANCELLED AT 2026-11-22T17:05:04 DUE TO NODE FAILURE, SEE SLURMCTLD LOG ***
srun: error: Node failure on n3
srun: Job step aborted: Waiting up to 12 seconds for job step to finish.
srun: error: n4: task 3: Terminated
"""
LOST = "RuntimeError: [gloo/transport/tcp/pair.cc] Connection closed by peer [127.0.0.1]:4242"
FULL = "RuntimeError: the disk is full"


def submitted(results_dir: Path, job: str = "4", status: str = "running", **keys: Any) -> Path:
    """Create a run with 2 nodes of 2 GPUs that was submitted as `job`."""
    keys = {"nodes": 2, "gpus_per_node": 2} | keys
    folder = write_run(results_dir, identity=f"a{job}", status=status, **keys)
    config = json.loads((folder / "config.yaml").read_text())
    config |= {"servers": keys.get("servers", 0), "server": {"placement": "beside_0"}}
    (folder / "config.yaml").write_text(json.dumps(config))
    (folder / "log").mkdir()
    (results_dir / "runs/.slurm/x").mkdir(parents=True, exist_ok=True)
    write_json(folder / "job.json", {"job": job, "log": "runs/.slurm/x"})
    return folder


def say(results_dir: Path, text: str, task: int = 0, job: str = "4") -> None:
    """Append text to the error output of a job's task."""
    with (results_dir / f"runs/.slurm/x/{job}_{task}_log.err").open("a") as file:
        file.write(text)


def report(folder: Path, rank: int, error: str, when: float | None = None) -> None:
    """Write a rank's report of an exception."""
    row = {"rank": rank, "time": when or time.time(), "error": error, "traceback": f"Traceback\n{error}"}
    write_json(folder / f"log/rank-{rank:05d}.error.json", row)


def judge(folder: Path, *states: str, since: float = 0.0) -> tuple[str, str]:
    status, (reason, _) = verdict(folder, folder.parents[2] / "runs/.slurm/x", "4", set(states), since)
    return status, reason.splitlines()[0]


def test_squeue_is_parsed_with_its_waiting_arrays() -> None:
    found = queue.parse(SQUEUE)
    assert list(found) == ["1_2", "1_3", "1_4", "1_5", "1_0", "17", "29", "33"]
    assert found["1_4"] == queue.Job("1_4", "PENDING", "JobArrayTaskLimit", "", "2:00")
    assert found["1_0"] == queue.Job("1_0", "RUNNING", "", "n1", "1:59")
    assert found["17"].reason.startswith("Nodes required for job are DOWN")
    assert found["33"].nodes == "n[1,3-4]"
    assert [job.id for job in found.values() if not job.alive] == ["29"]
    assert [job.id for job in found.values() if job.waiting] == ["1_2", "1_3", "1_4", "1_5", "17"]
    assert queue.parse("slurm is being upgraded\n") == {}


def test_sacct_is_asked_once_and_need_not_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [
        "7_1|FAILED",
        "7_1.batch|FAILED",
        "7_1.0|OUT_OF_MEMORY",
        "8|CANCELLED by 1000",
        "6|FAILED",
        "6.0|CANCELLED",
    ]
    command = tmp_path / "sacct"
    command.write_text("#!/bin/sh\n" + "".join(f"echo '{line}'\n" for line in lines))
    command.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    found = {"7_1": {"FAILED", "OUT_OF_MEMORY"}, "8": {"CANCELLED"}, "6": {"FAILED"}}
    assert queue.history(["7_1", "8", "6"]) == found
    command.write_text("#!/bin/sh\necho 'Slurm accounting storage is disabled' >&2\nexit 1\n")
    assert queue.history(["7_1"]) == {}


@pytest.mark.parametrize(
    ("text", "states", "status", "reason"),
    [
        (KILLED, ["FAILED"], "failed", "rank 3 was killed by SIGKILL, on node n2"),
        (KILLED, [], "failed", "rank 3 was killed by SIGKILL, on node n2"),
        (NOT_ENDED_BY_SRUN, [], "failed", "rank 3 died of a segmentation fault (SIGSEGV), on node n2"),
        (LEFT, ["FAILED"], "failed", "rank 3 ended with exit code 3, without an exception"),
        (CGROUPS, [], "failed", "rank 3 ran out of memory, on node n2"),
        (OVER_MEMORY, ["CANCELLED"], "failed", "the job ran out of memory; ask for more with launcher.mem"),
        ("", ["OUT_OF_MEMORY"], "failed", "the job ran out of memory; ask for more with launcher.mem"),
        (TIME_LIMIT, [], "interrupted", "time limit: job 4 ran out of time"),
        ("", ["TIMEOUT"], "interrupted", "time limit: job 4 ran out of time"),
        (SCANCEL, [], "interrupted", "job 4 was cancelled"),
        (BY_SIGNAL, [], "interrupted", "job 4 was cancelled"),
        (BY_SIGNAL.replace("JOB 4", "STEP 4.0"), [], "interrupted", "the tasks of job 4 were cancelled"),
        ("", ["BOOT_FAIL"], "interrupted", "node failure: a node of job 4 did not boot"),
        ("", ["DEADLINE"], "interrupted", "deadline: job 4 could not finish in time"),
        ("", ["CANCELLED"], "interrupted", "job 4 was cancelled"),
        (PREEMPTION, [], "interrupted", "preempted: job 4 lost its nodes to another job"),
        (NODE_FAILURE, [], "interrupted", "node failure: n3 of job 4 went down"),
        ("", ["NODE_FAIL"], "interrupted", "node failure: a node of job 4 went down"),
        ("", ["COMPLETED"], "failed", "all processes ended, but none wrote summary.json"),
        ("", [], "failed", "job 4 ended for an unknown reason (see experiments logs --submission)"),
        (SRUN, ["FAILED"], "failed", "job 4 ended and srun says: Invalid MPI type (see experiments logs --submission)"),
        (NOT_AGAIN, ["FAILED"], "interrupted", f"job 4 could not be requeued ({DISABLED}); {RESUMES}"),
    ],
)
def test_what_became_of_a_job(tmp_path: Path, text: str, states: list[str], status: str, reason: str) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + text)
    assert judge(folder, *states) == (status, reason)


def test_who_was_out_of_memory_is_told_as_far_as_slurm_knows(tmp_path: Path) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, OVER_MEMORY)
    say(tmp_path, BY_NODE, task=2)  # slurmstepd writes to the node's first task
    told = "one of the ranks 2 to 3 ran out of memory: 487 MB used, 315 MB allowed"
    assert judge(folder, "CANCELLED") == ("failed", told)


def test_a_task_that_was_never_a_rank_says_why_itself(tmp_path: Path) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, LEFT)
    say(tmp_path, BEFORE_IT_WAS_A_RANK, task=3)
    told = "rank 3 ended with exit code 3: ModuleNotFoundError: No module named 'submitit'"
    assert judge(folder) == ("failed", told)


def test_the_first_exception_counts_and_no_lost_connection(tmp_path: Path) -> None:
    assert LOST_CONNECTION.search(LOST)
    folder = submitted(tmp_path)
    say(tmp_path, NOT_ENDED_BY_SRUN.replace("Segmentation fault", "Exited with exit code 7"))
    report(folder, 2, LOST, when=50.0)
    report(folder, 0, LOST, when=51.0)
    assert judge(folder) == ("failed", "rank 3 ended with exit code 7, without an exception")
    report(folder, 3, FULL, when=52.0)
    assert judge(folder) == ("failed", f"rank 3: {FULL}")
    assert judge(folder, since=60.0)[1] != f"rank 3: {FULL}"  # the report is from an earlier attempt


DAEMONS = ["slurmstepd: ", "slurmstepd-n1: ", "[2026-11-22T17:04:04.123] ", "[Nov 22 17:04:04] "]
TASK_FAILURE = "error: *** STEP 4.0 ON n1 CANCELLED AT 2026-11-22T17:04:04 DUE TO TASK FAILURE ***\n"
NO_PYTHON = "error: execve(): /home/me/venv/bin/python: No such file or directory"


@pytest.mark.parametrize("daemon", DAEMONS)
def test_the_daemons_lines_give_the_cause_and_never_hide_it(tmp_path, daemon):
    folder = submitted(tmp_path)
    say(tmp_path, f"{BEGINS}Loading cuda/12\n{daemon}{NO_PYTHON}\n")
    say(tmp_path, "srun: error: n1: tasks 0-1: Exited with exit code 2\nsrun: Terminating StepId=4.0\n")
    say(tmp_path, f"{daemon}{TASK_FAILURE}{daemon}error: Failed to send MESSAGE_TASK_EXIT\n")
    assert judge(folder) == ("failed", f"rank 0 ended with exit code 2: slurmstepd: {NO_PYTHON}")
    say(tmp_path, BEGINS + LEFT)
    say(tmp_path, f"{BEFORE_IT_WAS_A_RANK}{daemon}error: cannot remove a cgroup\n{daemon}{TASK_FAILURE}", task=3)
    assert judge(folder)[1].endswith("exit code 3: ModuleNotFoundError: No module named 'submitit'")


@pytest.mark.parametrize("daemon", DAEMONS)
def test_a_step_that_could_not_start_was_not_cancelled(tmp_path, daemon):
    folder, cause = submitted(tmp_path), "Task launch for StepId=4.0 failed on node n2: Invalid job credential"
    say(tmp_path, f"{BEGINS}srun: error: {cause}\nsrun: Job step aborted\n")
    say(tmp_path, daemon + TASK_FAILURE.replace("TO TASK FAILURE", "to SIGNAL Killed"))
    assert judge(folder) == ("failed", f"job 4 ended and srun says: {cause} (see experiments logs --submission)")


def test_a_batch_script_that_failed_is_quoted(tmp_path):
    folder = submitted(tmp_path)
    say(tmp_path, f"{BEGINS}slurm_script: line 20: srun: command not found\ndistsgd: job 4 ends\n")
    assert "srun: command not found" in judge(folder)[1]


@pytest.mark.parametrize(("text", "cause"), [(CGROUPS, "rank 3 ran out of memory"), (KILLED, "rank 3 was killed")])
def test_a_kill_comes_before_any_exception_that_it_caused(tmp_path, text, cause):
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + text)
    report(folder, 1, "DistBackendError: words of a later torch")
    assert judge(folder)[1].startswith(cause)


def test_what_torch_raises_when_the_store_has_gone_is_no_cause():
    server = TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    client, port = TCPStore("127.0.0.1", server.port), server.port
    del server
    for lost in (lambda: client.get("key"), lambda: TCPStore("127.0.0.1", port, timeout=timedelta(milliseconds=1))):
        with pytest.raises(RuntimeError, match=LOST_CONNECTION):
            lost()


def test_only_the_last_life_of_a_requeued_job_counts(tmp_path: Path) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + NODE_FAILURE + BEGINS + REQUEUE + BEGINS + KILLED)
    assert judge(folder) == ("failed", "rank 3 was killed by SIGKILL, on node n2")
    step = NODE_FAILURE.splitlines(keepends=True)[0].replace("JOB 4", "STEP 4.0")
    say(tmp_path, BY_NODE + step, task=2)  # in this file, only timestamps separate the attempts
    assert "ran out of memory" in judge(folder)[1]
    assert judge(folder, since=2e10) == ("failed", "rank 3 was killed by SIGKILL, on node n2")


def test_tasks_are_no_ranks_where_there_are_servers() -> None:
    config = Config({"nodes": 2, "gpus_per_node": 2, "servers": 1, "server": {"placement": "beside_0"}})
    assert [rank_of(task, config) for task in range(6)] == [0, 1, 4, 2, 3, None]
    config["server"]["placement"] = "own"
    assert [rank_of(task, config) for task in range(6)] == [0, 1, 2, 3, 4, None]


@pytest.fixture
def slurm(monkeypatch: pytest.MonkeyPatch) -> dict[str, queue.Job]:
    """Replace SLURM's queue with a dict that the test fills."""
    there: dict[str, queue.Job] = {}
    monkeypatch.setattr(queue, "available", lambda: True)
    monkeypatch.setattr(queue, "jobs", lambda ids, _: {job: there[job] for job in ids if job in there})
    monkeypatch.setattr(queue, "history", lambda ids, _: {})
    return there


def test_settling_writes_the_state_of_what_is_over_only(tmp_path: Path, slurm: dict[str, queue.Job]) -> None:
    for job in ("4", "5", "6", "7", "8"):
        submitted(tmp_path, job, status={"7": "finished", "8": "interrupted"}.get(job, "running"))
    say(tmp_path, KILLED)
    slurm |= {"5": queue.Job("5", "RUNNING", nodes="n1"), "6": queue.Job("6", "TIMEOUT")}
    slurm |= {"8": queue.Job("8", "PENDING", "BeginTime")}
    write_run(tmp_path, identity="local", status="failed")
    runs, alive = settled(find_runs(tmp_path))
    assert {folder.name for folder in alive} == {"a5", "a8"}
    assert {run.identity: run.status for run in runs} == {
        "a4": "failed",
        "a5": "running",
        "a6": "interrupted",
        "a7": "finished",
        "a8": "queued",
        "local": "failed",
    }
    state = json.loads((tmp_path / "runs/sgp/a4/state.json").read_text())
    assert state["reason"].startswith("rank 3 was killed")
    assert state["pid"] == 1  # the other fields are kept


def test_who_sent_the_signal_is_found_out_once(tmp_path: Path, slurm: dict[str, queue.Job]) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + TIME_LIMIT)
    RunFolder(folder).write_state("queued", "stopped at step 7, after SIGTERM; goes on when SLURM begins it again")
    for _ in range(2):
        jobs.settle([folder])
        state = read_json(folder / "state.json")
        assert state is not None
        told = "time limit: job 4 ran out of time; stopped at step 7, after SIGTERM"
        assert (state["status"], state["reason"]) == ("interrupted", told)


def test_a_run_that_is_being_submitted_is_left_alone(tmp_path: Path, slurm: dict[str, queue.Job]) -> None:
    folder = submitted(tmp_path)
    slurm["4"] = queue.Job("4", "FAILED")
    with locks.lock(folder) as mine:
        assert mine
        jobs.settle([folder])
    assert RunFolder(folder).status() == "running"
    jobs.settle([folder])
    assert RunFolder(folder).status() == "failed"


def test_a_slurm_that_does_not_answer_is_a_warning(
    tmp_path: Path, slurm: dict[str, queue.Job], monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, said = submitted(tmp_path), list[str]()
    monkeypatch.setattr(queue, "_ask", lambda command: (_ for _ in ()).throw(QueueError("squeue: no route")))
    monkeypatch.setattr(queue, "jobs", lambda ids, _: queue._ask([]))  # type: ignore[arg-type]
    assert jobs.settle([folder], said.append) == {}
    assert said == ["squeue: no route; showing the last state that each run recorded"]
    assert RunFolder(folder).status() == "running"


def test_a_command_that_hangs_or_is_missing_is_a_queue_error() -> None:
    with pytest.raises(QueueError, match=r"sleep has not answered within 0\.1 s"):
        queue._ask(["sleep", "10"], 0.1)
    with pytest.raises(QueueError, match="no-such-command cannot be started"):
        queue._ask(["no-such-command"])
    with pytest.raises(QueueError, match="ls: cannot access"):
        queue._ask(["ls", "/no/such/folder"])


def test_a_submitted_run_needs_no_launcher(tmp_path: Path) -> None:
    folder = submitted(tmp_path)
    (folder.parent / f".{folder.name}.lock").touch()  # as a launcher that was killed leaves it
    assert [run.status for run in find_runs(tmp_path)] == ["running"]
    (folder / "job.json").unlink()
    assert [run.status for run in find_runs(tmp_path)] == ["interrupted"]


def ended(task: int, how: str) -> str:
    return f"srun: error: n1: task {task}: {how}\nsrun: Terminating StepId=4.0\n"


EXIT, SEGFAULT = "Exited with exit code 1", ended(0, "Segmentation fault (core dumped)")
TMPDIR = "slurmstepd: error: Setting TMPDIR to /tmp\n"
CGROUP = "slurmstepd: error: Unable to remove /sys/fs/cgroup/x: Device or resource busy\n"
NCCL = "DistBackendError: NCCL error: ncclSystemError: Connect to 10.0.0.1<4000> failed"
EXPIRED = """\
srun: error: Task launch for 36.0 failed on node cn131: Job credential expired
srun: error: Application launch failed: Job credential expired
srun: Job step aborted: Waiting up to 32 seconds for job step to finish.
srun: error: Timed out waiting for job step to complete
"""
OOM_KILL = "slurmstepd-gpu20-15: error: Detected 1 oom-kill event(s) in StepId=9411285.0.\n"
LOADER = "RuntimeError: DataLoader worker (pid 7) is killed by signal: Killed."
TIMED_OUT = "RuntimeError: Timed out waiting 1800000ms for recv operation to complete"


@pytest.mark.parametrize(
    ("text", "errors", "cause"),
    [
        (TMPDIR + "line 20: conda: command not found\n", {}, "conda: command not found"),
        (TMPDIR + SRUN, {}, "Invalid MPI type"),
        (TMPDIR, {}, "Setting TMPDIR"),
        ("python: No module named submitit\n" + CGROUP + ended(0, EXIT), {}, "No module named submitit"),
        (SEGFAULT, {1: NCCL}, "rank 0 died of a segmentation fault"),
        (ended(0, "Bus error"), {1: NCCL}, "rank 0 died: Bus error"),
        (ended(0, "Aborted"), {0: FULL}, FULL),
        (SEGFAULT + TIME_LIMIT, {}, "rank 0 died of a segmentation fault"),
        ("consider --oom-kill-step\n" + SEGFAULT, {}, "rank 0 died of a segmentation fault"),
        (ended(1, EXIT) + NODE_FAILURE, {1: "OutOfMemoryError: CUDA out of memory"}, "CUDA out of memory"),
        (ended(1, EXIT) + NODE_FAILURE, {1: LOST}, "node failure"),
        (ended(1, EXIT) + NODE_FAILURE, {1: NCCL}, "node failure"),
        (ended(1, "Terminated") + PREEMPTION, {}, "preempted"),
        (ended(1, EXIT), {1: "ConnectionResetError: Connection reset by peer", 0: TIMED_OUT}, "rank 1: Connection"),
        (EXPIRED, {}, "cn131: Job credential expired"),  # ai4d-iasc/trixie#58
        (OOM_KILL + ended(0, "Out Of Memory"), {0: LOADER}, "rank 0 ran out of memory"),  # ZwwWayne/K-Net#30
    ],
)
def test_the_first_cause_is_named(tmp_path, text, errors, cause):
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + text)
    for order, (rank, error) in enumerate(errors.items()):
        report(folder, rank, error, when=50.0 + order)
    assert cause in judge(folder)[1]


def test_an_exception_in_native_code_is_quoted_from_the_log(tmp_path):  # pytorch/pytorch#15592
    folder, what = submitted(tmp_path), "[gloo/transport/tcp/pair.cc:724] connect [127.0.1.1]:3210: Connection refused"
    say(tmp_path, BEGINS + ended(2, "Aborted (core dumped)"))
    log = f"terminate called after throwing an instance of 'gloo::IoException'\n  what():  {what}\n"
    RunFolder(folder).log_file(2).write_text(log + "Fatal Python error: Aborted\n" + "  File x.py\n" * 30)
    assert what in judge(folder)[1]
