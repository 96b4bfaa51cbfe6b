"""launcher=emulated computes the same numbers as launcher=local, and leaves no hosts behind."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from commandline import content, finish, rows, runs, session, start, the_run, type_in, until
from continued import numbers
from harness import configure
from refusals import refused

from distsgd.runner.emulation.limits import able

REASON, HAS_NETEM = able()
pytestmark = [pytest.mark.multiproc, pytest.mark.skipif(REASON is not None, reason=str(REASON))]

SMALL = ("nodes=4", "model.hidden=[16]", "steps=12", "evaluation.every_steps=6", "device=cpu", "checkpoint_every=5")
MODELLED = ("cost.message_bytes=1e6", "cost.seconds_per_gradient=0.01", "cluster.inter.bandwidth=1.25e8")
LONG = ("algorithm=sgp", "nodes=3", "model.hidden=[16]", "epochs=100000", "evaluation.every=100000", "device=cpu")


def surroundings() -> tuple[list[Path], int]:
    """Return what hosts could leave behind: network interfaces and mounted namespaces."""
    return sorted(Path("/sys/class/net").iterdir()), Path("/proc/self/mountinfo").read_text().count("nsfs")


def received(process: int) -> dict[str, int]:
    """Return the bytes received on each interface in a process's network namespace."""
    lines = Path(f"/proc/{process}/net/dev").read_text().splitlines()[2:]
    return {name.strip(): int(rest.split()[0]) for name, _, rest in (line.partition(":") for line in lines)}


def roles(process: subprocess.Popen[str]) -> dict[str, int]:
    """Return the ids of a run's processes by role."""
    there = {pid: Path(f"/proc/{pid}") for pid in session(process.pid)}
    ranks = {pid for pid, path in there.items() if "rank-0" in str((path / "fd/1").readlink())}
    own = Path("/proc/self/ns/net").readlink()
    [switch] = {pid for pid, path in there.items() if (path / "ns/net").readlink() != own} - ranks
    server = int((there[switch] / "stat").read_text().rpartition(")")[2].split()[1])
    return {"launcher": process.pid, "switch": switch, "fork server": server, "rank": max(ranks)}


def begin(folder: Path) -> subprocess.Popen[str]:
    """Start a long run, and wait until all its processes train."""
    process = start(*LONG, "launcher=emulated", cwd=folder)

    def training() -> bool:
        files = [run / f"rank-{rank:05d}.jsonl" for run in runs(folder) for rank in range(3)]
        return bool(files) and all(file.exists() and file.stat().st_size > 0 for file in files)

    until(training, "all processes train")
    return process


@pytest.mark.slow
@pytest.mark.parametrize(
    "method",
    [
        ("algorithm=allreduce",),
        ("algorithm=sgp", "algorithm.overlap=1", "algorithm.merge=exact"),
        ("algorithm=diloco", "algorithm.period=3"),
        ("algorithm=hier_avg", "gpus_per_node=2", "nodes=2", "algorithm.worker=gpu"),
    ],
    ids=lambda method: method[0],
)
def test_the_numbers_are_those_of_local_processes(method: tuple[str, ...], tmp_path: Path) -> None:
    found, sent = [], []
    for launcher in (("launcher=local",), ("launcher=emulated", *MODELLED)):
        folder = tmp_path / launcher[0]
        folder.mkdir()
        done = type_in(*SMALL, *method, *launcher, cwd=folder)
        assert done.status == 0, done.stdout + done.stderr
        assert done.stderr == ""
        run = the_run(folder)
        summary = content(run / "summary.json")
        assert summary["clock"] == "wall"
        sent.append(summary["bytes_sent"])
        found.append([[{**row, "bytes_sent": 0} for row in file] for file in numbers(run)])
    assert found[0] == found[1]
    assert sent[1] > 10 * sent[0]


@pytest.mark.slow
@pytest.mark.parametrize("role", ["launcher", "switch", "fork server", "rank"])
def test_nothing_is_left_behind_where_one_process_is_killed(role: str, tmp_path: Path) -> None:
    before = surroundings()
    for time in range(int(os.environ.get("KILLS", "1"))):
        (folder := tmp_path / str(time)).mkdir()
        process = begin(folder)
        try:
            os.kill(roles(process)[role], signal.SIGKILL)
        finally:
            done = finish(process)  # this checks that no process is left
        if role in ("switch", "rank"):
            said = "the process that held the emulated hosts was killed" if role == "switch" else "was killed"
            assert said in done.stdout, done.stdout
        assert surroundings() == before


@pytest.mark.slow
@pytest.mark.gate
def test_what_is_sent_stays_between_the_hosts(tmp_path: Path) -> None:
    process = begin(tmp_path)
    try:
        rank = roles(process)["rank"]
        come = received(rank)
        routes = [line.split()[:2] for line in Path(f"/proc/{rank}/net/route").read_text().splitlines()[1:]]
    finally:
        os.killpg(process.pid, signal.SIGINT)
        finish(process)
    assert {*come} >= {"lo", "eth0"}
    assert [name for name, nbytes in come.items() if nbytes] == ["eth0"]
    assert routes == [["eth0", "0000000A"]], "there is a way out of 10.0.0.0/16"


def test_ctrl_c_ends_it(tmp_path: Path) -> None:
    before = surroundings()
    process = begin(tmp_path)
    os.killpg(process.pid, signal.SIGINT)
    done = finish(process)
    assert done.status == 130
    assert "SIGINT" in done.lines[-1]
    assert surroundings() == before


@pytest.mark.parametrize(
    ("typed", "fact"),
    [
        ("cluster.core_bandwidth=1000000000.0", "switch"),
        ("cluster.reduction=tree", "gloo"),
        ("cluster=none", "launcher=emulated"),
        ("cost.message_bytes=1000", "model=mlp"),
        ("failures.plan=[{worker:1,dies_at_s:1}]", "failures.collective=continue"),
        ("failures.collective=continue gpus_per_node=2 failures.plan=[{worker:1,dies_at_s:1}]", "2 processes"),
        ("problem=none", "launcher=simulated"),
        ("backend=nccl", "emulated"),
    ],
)
def test_settings_that_cannot_be_emulated_are_refused(typed: str, fact: str, tmp_path: Path, here) -> None:
    done = here("launcher=emulated", "device=cpu", *typed.split())
    assert done.status == 2, done.stdout
    assert f"{typed.split()[0].partition('=[')[0]}: " in done.stderr
    assert fact in done.stderr
    assert not (tmp_path / "results").exists()


JUMPING = """
from torch import nn
from distsgd.core.member import Member

def next_batch(self, original=Member.next_batch):
    batch = original(self)
    if self.rank in RANKS and self.step in TIMES:
        self.clock.restart(TIMES[self.step])
    Net.worker = self
    return batch

Member.next_batch = next_batch

class Net(nn.Linear):
    worker = None

    def __init__(self, classes):
        super().__init__(64, classes)

    def forward(self, x):
        if self.training and self.worker is not None:
            with open(f"{FOLDER}/gradients-{self.worker.rank}", "a") as file:
                print(self.worker.step, file=file)
        return super().forward(x.flatten(1))
"""


def with_jumping_clocks(folder: Path, ranks: list[int], times: dict[int, float]) -> tuple[str, ...]:
    """Return settings under which these ranks' clocks jump to `times[step]` in that step.

    A failure that is planned for an hour later then happens at a known step, however busy the machine is.
    The file gradients-RANK lists the steps in which a rank has computed a gradient.
    """
    (folder / "jumping.py").write_text(f"FOLDER, RANKS, TIMES = {(str(folder), ranks, times)}{JUMPING}")
    return "model=jumping:Net", "launcher=emulated", "device=cpu", "evaluation.every=1000"


@pytest.mark.slow
def test_a_pause_and_a_slow_node_are_kept(tmp_path: Path) -> None:
    """Steps take at least their configured time, and waiting is recorded as waiting."""
    plan = "failures.plan=[{worker: 1, pauses_at_s: 3600.009, resumes_at_s: 3600.509}, "
    plan += "{link: [0, 1], from_s: 0.2, loss: 0.0, bandwidth_factor: 0.5}]"
    typed = (
        "algorithm=allreduce",
        "nodes=2",
        "steps=20",
        "cluster.compute.slow={0: 3}",
        "cluster.compute.seconds=0.01",
    )
    done = type_in(*typed, plan, *with_jumping_clocks(tmp_path, [1], {4: 3600}), cwd=tmp_path)
    assert done.status == 0, done.stdout + done.stderr
    run = the_run(tmp_path)
    slow, paused = (rows(run / f"rank-{rank:05d}.jsonl") for rank in (0, 1))
    assert slow[-1]["time_s"] >= 20 * 0.03 + 0.4
    assert all(row["compute_s"] + row["data_s"] + row["wait_s"] >= 0.0299 for row in slow)
    assert sum(row["wait_s"] for row in paused) >= 0.5


@pytest.mark.slow
def test_the_others_go_on_without_a_worker_that_is_away(tmp_path: Path) -> None:
    """The slow worker 0 is away from step 7 to step 14. Before and after that, the others wait for it."""
    plan = ("failures.collective=continue", "failures.plan=[{worker: 0, dies_at_s: 3600, returns_at_s: 7200}]")
    typed = ("algorithm=local_sgd", "algorithm.period=2", "nodes=3", "steps=22", "cluster.compute.slow={0: 6}")
    pace = ("cluster.compute.seconds=0.02", "record_every=2")
    done = type_in(*typed, *plan, *pace, *with_jumping_clocks(tmp_path, [0, 1, 2], {7: 3600, 13: 7200}), cwd=tmp_path)
    assert done.status == 0, done.stdout + done.stderr
    slow, *others = ([*map(int, (tmp_path / f"gradients-{rank}").read_text().split())] for rank in range(3))
    assert slow == [*range(1, 8), *range(15, 23)]
    assert others == [[*range(1, 23)]] * 2
    times = {row["step"]: row["time_s"] for row in rows(the_run(tmp_path) / "rank-00001.jsonl")}
    # Worker 1 may write a row late, but always before the next mean. So only the blocks after that mean count.
    assert times[6] >= 2 * 0.24
    assert times[22] - times[16] >= 2 * 0.24


@pytest.mark.skipif(HAS_NETEM, reason="this kernel delays packets")
def test_a_delay_is_refused_where_the_kernel_has_none() -> None:
    with refused("cluster.inter.latency_s", 0.01, mentions="netem"):
        configure("launcher=emulated", "device=cpu", "cluster.inter.latency_s=0.01")


@pytest.mark.skipif(not HAS_NETEM, reason="this kernel has no netem")
def test_a_delay_is_kept(tmp_path: Path) -> None:
    typed = ("algorithm=sgp", "nodes=2", "steps=20", "cluster.inter.latency_s=0.01", "warmup_iterations=0")
    done = type_in(*typed, "launcher=emulated", "device=cpu", cwd=tmp_path)
    assert done.status == 0, done.stdout + done.stderr
    assert content(the_run(tmp_path) / "summary.json")["iteration_time_s"] >= 0.01


NOBODY = 65534


def interpreter() -> str | None:
    """Return a Python of this version that any user may run, or None."""
    for path in (Path(sys.executable).resolve(), Path(f"/usr/bin/python{sys.version_info[0]}.{sys.version_info[1]}")):
        try:
            subprocess.run([path, "-c", "import distsgd"], user=NOBODY, check=True, capture_output=True, env=OWN)
        except OSError, subprocess.CalledProcessError:
            continue
        return str(path)
    return None


OWN = {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path), "PYTHONDONTWRITEBYTECODE": "1"}


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="the other tests are run by an ordinary user already")
def test_an_ordinary_user_may_do_it_too(tmp_path_factory: pytest.TempPathFactory) -> None:
    python = interpreter()
    if python is None:
        pytest.skip("no other user may run this Python, or read the packages here")
    folder = Path("/tmp") / f"{tmp_path_factory.getbasetemp().name}-{os.getpid()}"  # root's folders are private
    folder.mkdir()
    os.chown(folder, NOBODY, NOBODY)
    try:
        code = "from distsgd.runner.main import main; main()"
        typed = ("algorithm=sgp", "nodes=2", "launcher=emulated", *SMALL[1:])
        done = subprocess.run(
            [python, "-c", code, *typed],
            user=NOBODY,
            group=NOBODY,
            extra_groups=[],
            cwd=folder,
            env=OWN | {"HOME": str(folder), "PATH": "/usr/bin:/bin"},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert content(the_run(folder) / "summary.json")["launcher"] == "emulated"
    finally:
        shutil.rmtree(folder)
