"""Machines that share no folder make one run. Each is a launcher in its own working directory."""

import contextlib
import glob
import os
import re
import shutil
import signal
from pathlib import Path

import pytest
from commandline import SMALL, content, finish, rows, runs, session, start, the_run, type_in, until
from networks.reserved_port import reserved_port
from s3_server import S3Server
from safetensors.torch import load_file
from saved_scores import assert_has_score
from test_real_failures import MODEL, PATIENT
from test_several_machines import on_node, scores
from torch import nn

from distsgd.runner.runs import checkpoints

pytestmark = pytest.mark.multiproc

SECRET = "5f1d0c6e8a7b49d2b3c4e5f60718293a"
BRAKED = ("model=braked:Braked", "device=cpu", "steps=600", "evaluation.every_steps=20", "algorithm.period=4")
SURVIVING = (*BRAKED, "algorithm=streaming_diloco", "compression=int4", "failures.collective=continue")


class Machines:
    def __init__(self, root):
        self.root, self.started = root, {}
        self.place, self.variables = f"tcp://127.0.0.1:{reserved_port()}", {"DISTSGD_SECRET": SECRET}

    def disk(self, node):
        (disk := self.root / str(node)).mkdir(exist_ok=True)
        return disk

    def files(self, node, name):
        """`Path.glob` fails if a launcher removes a folder meanwhile."""
        found = glob.iglob(f"results/**/runs/*/*/{name}", root_dir=self.disk(node), recursive=True)  # noqa: PTH207
        return map(self.disk(node).joinpath, found)

    def folder(self, node):
        return next(self.files(node, "config.yaml"), self.root / "none").parent

    def start(self, node, *typed, is_slow=False):
        if not (model := self.disk(node) / "braked.py").exists():  # on a shared disk, another may be reading it
            model.write_text(MODEL)
        if is_slow:
            (self.disk(node) / "brake").touch()
        words = "launcher=local", "nodes=2", *typed, *on_node(node, self.place)
        words += ("launcher.open=true",) * (not self.variables)
        self.started[node] = start(*words, cwd=self.disk(node), **self.variables)

    def reach(self, node, step):
        def is_there():
            assert self.started[node].returncode is None, finish(self.started.pop(node))
            return any(f'"step": {step},' in file.read_text() for file in self.files(node, f"rank-*{node}.jsonl"))

        until(is_there, f"node {node} is at step {step}")

    def kill(self, node, *, loses_disk=False):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.started[node].pid, signal.SIGKILL)
        print(finish(self.started.pop(node)).stdout)
        if loses_disk:
            shutil.rmtree(self.disk(node))

    def hurry(self):
        for brake in self.root.glob("*/brake"):
            brake.unlink()

    def finish(self):
        self.hurry()
        done = [finish(self.started.pop(node)) for node in sorted(self.started)]
        print(*(each.stdout + each.stderr for each in done), sep="\n")
        assert [(each.status, each.stderr) for each in done] == [(0, "")] * len(done)
        return [each.stdout for each in done]


@pytest.fixture
def machines(tmp_path):
    yield (machines := Machines(tmp_path))
    for node in [*machines.started]:
        machines.kill(node)


def steps(file):
    return [row["step"] for row in rows(file)]


def results(run):
    return [row | {"bytes_sent": 0} for row in scores(run)]


def trained(run):
    linear = nn.Linear(64, 10)
    linear.load_state_dict(load_file(run / "model.safetensors"))
    return nn.Sequential(nn.Flatten(), linear)


def assert_whole(run):
    assert steps(run / "evaluations.jsonl") == [*range(0, 601, 20)]
    assert [steps(file)[-1] for file in run.glob("rank-*.jsonl")] == [600, 600]
    first, second = (re.findall(r"checksum (\w+)", log.read_text()) for log in run.glob("log/rank-*.log"))
    assert first == second != []
    assert_has_score(trained(run), run)


@pytest.mark.slow
def test_node_0_returns_with_an_empty_disk_and_gets_the_whole_run(machines):
    for node in (1, 0):
        machines.start(node, *SURVIVING, PATIENT, is_slow=True)
    machines.reach(1, 22)
    machines.kill(0, loses_disk=True)
    machines.start(0, *SURVIVING, PATIENT)
    until(lambda: any(each.stat().st_size for each in machines.files(0, "rank-00000.jsonl")), "it trains again")
    _, second = machines.finish()
    assert_whole(run := the_run(machines.disk(0)))
    assert steps(run / "rank-00001.jsonl")[:600] == [*range(1, 601)]
    assert content(run / "absences.json")["absences"][0][0] == 0
    assert "worker 0 left" in second
    assert "worker 0 joined" in second
    names = [name for view in run.glob("team/view-*") for name in content(view)["members"].values()]
    for file in filter(os.path.isfile, machines.root.rglob("*")):
        hidden = [SECRET, *(names if file.stat().st_mode & 0o004 else ())]
        assert not any(each.encode() in file.read_bytes() for each in hidden), file


@pytest.mark.slow
@pytest.mark.parametrize("place", ["address", pytest.param("bucket", marks=pytest.mark.needs("minio"))])
def test_the_newest_checkpoint_wins_wherever_it_is(machines, place, request):
    if place == "bucket":
        request.addfinalizer((stack := contextlib.ExitStack()).close)
        server = stack.enter_context(S3Server(machines.disk("bucket")))
        machines.place, machines.variables = f"{server.url}/run", machines.variables | server.environment
    # A bucket keeps the records of the killed workers, so the new ones wait for three times detection_s.
    typed = SURVIVING if place == "bucket" else (*SURVIVING, PATIENT)
    for node in (0, 1):
        machines.start(node, *typed, "checkpoint_every=8", is_slow=True)
    machines.reach(1, 12)
    if place == "bucket":
        until(lambda: any(re.search(r"checkpoints/\d+-\d+$", key) for key in server.keys()), "it is stored")  # noqa: SIM118
    for node in (0, 1):
        machines.kill(node, loses_disk=node == 0 or place == "bucket")
    machines.hurry()
    for node in (0, 1):
        machines.start(node, *typed, "checkpoint_every=300")
    assert all("with the state of a checkpoint" in output for output in machines.finish())
    assert_whole(the_run(machines.disk(0)))


@pytest.mark.slow
def test_a_run_that_ended_without_node_0_reaches_it_later(machines):
    for node in (0, 1):
        machines.start(node, *SURVIVING, is_slow=True)
    machines.reach(1, 6)
    machines.kill(0)
    machines.hurry()
    until((machines.folder(1) / "summary.json").exists, "node 1 has finished alone")
    machines.kill(1)
    for node in (0, 1):
        machines.start(node, *SURVIVING)
    machines.finish()
    for name in ("summary.json", "evaluations.jsonl", "absences.json", "rank-00001.jsonl", "log/rank-00001.log"):
        assert (machines.folder(0) / name).read_text() == (machines.folder(1) / name).read_text()
    assert_has_score(trained(machines.folder(0)), machines.folder(0))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["own", pytest.param("gloo", marks=pytest.mark.slow)])
def test_a_run_that_needs_all_machines_resumes_with_the_bits_of_one_machine(machines, way):
    if way == "gloo":
        machines.place, machines.variables = machines.place.removeprefix("tcp://"), {}
    typed = *BRAKED, "algorithm=diloco", "compression=int4", "checkpoint_every=6", "steps=120"
    for node in (0, 1):
        machines.start(node, *typed, is_slow=True)
    machines.reach(1, 8)
    machines.kill(1)
    assert finish(machines.started.pop(0)).status == 1
    assert checkpoints.newest(machines.folder(0))
    for node in (0, 1):
        machines.start(node, *typed)
    assert all("resumes from step" in output for output in machines.finish())
    (machines.disk("alone") / "braked.py").write_text(MODEL)
    assert type_in(*typed, "nodes=2", cwd=machines.disk("alone")).status == 0
    two, one = the_run(machines.disk(0)), the_run(machines.disk("alone"))
    assert content(two / "machines.json")["uses_torch"] == (way == "gloo")
    assert (two.name, results(two)) == (one.name, results(one))
    assert (two / "model.safetensors").read_bytes() == (one / "model.safetensors").read_bytes()
    assert steps(two / "rank-00001.jsonl") == steps(one / "rank-00001.jsonl")


@pytest.mark.slow
def test_a_machine_that_differs_is_refused_and_the_sweep_waits_for_the_right_one(machines):
    machines.place, machines.variables = machines.place.removeprefix("tcp://"), {}
    typed = "-m", *SMALL, "algorithm=local_sgd", "seed=0,1"
    machines.start(0, *typed, "optimizer.lr=0.1")
    machines.start(1, *typed, "optimizer.lr=0.2")
    refused = finish(machines.started.pop(1))
    assert (refused.status, "optimizer.lr is 0.2 here and 0.1 there" in refused.stdout) == (1, True)
    machines.start(1, *typed, "optimizer.lr=0.1", "results_dir=elsewhere")
    machines.finish()
    assert [len([*run.glob("rank-*.jsonl")]) for run in runs(machines.disk(0))] == [2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("broken", [0, 1])
def test_a_machine_that_keeps_crashing_does_not_end_the_run(machines, broken):
    for node in (0, 1):
        machines.start(node, *SURVIVING, is_slow=True)
    machines.reach(broken, 6)
    (machines.disk(broken) / "bug").touch()
    log = machines.folder(broken) / f"log/rank-0000{broken}.log"
    until(lambda: log.read_text().count("AssertionError: a bug") == 3, "it has failed three times")
    if broken:
        assert finish(machines.started.pop(1)).status == 1
    else:
        output = Path(machines.started[0].output.name, "1")
        until(lambda: b"HAS STOPPED TRAINING" in output.read_bytes(), "its launcher has noticed")
    assert "a bug in the model" in machines.finish()[0]
    assert content(the_run(machines.disk(0)) / "state.json")["status"] == "finished"


@pytest.mark.slow
def test_with_a_shared_folder_the_run_finishes_without_node_0(machines):
    machines.place = machines.place.removeprefix("tcp://")
    (machines.root / "1").symlink_to(machines.disk(0))
    for node in (0, 1):
        machines.start(node, *SURVIVING, is_slow=True)
    machines.reach(1, 6)
    machines.kill(0)
    machines.finish()
    assert content(the_run(machines.disk(0)) / "summary.json")["steps_lost"] > 0


def test_a_run_on_one_machine_listens_only_on_loopback(machines):
    machines.place = "null"
    machines.start(0, *BRAKED, "algorithm=local_sgd", is_slow=True)
    machines.reach(0, 1)
    own = set()
    for fd in (fd for pid in session(machines.started[0].pid) for fd in Path(f"/proc/{pid}/fd").iterdir()):
        with contextlib.suppress(FileNotFoundError):  # it has just been closed
            own.add(os.path.realpath(fd))
    table = [line.split() for file in Path("/proc/net").glob("tcp*") for line in file.read_text().splitlines()]
    listening = [row[1] for row in table if row[3] == "0A" and any(f"socket:[{row[9]}]" in each for each in own)]
    assert {address.partition(":")[0] for address in listening} == {"0100007F"}


@pytest.mark.slow
def test_a_frozen_node_0_does_not_undo_the_steps_of_the_others(machines):
    def log_of(node):
        return (machines.folder(node) / f"log/rank-{node:05d}.log").read_text()

    for node in (1, 0):
        machines.start(node, *SURVIVING, "failures.detection_s=4", is_slow=True)
    first, second = (machines.started[node].pid for node in (0, 1))
    machines.reach(1, 10)
    os.killpg(first, signal.SIGSTOP)
    machines.reach(1, 80)
    os.killpg(second, signal.SIGSTOP)  # so node 0 reaches its own server first
    os.killpg(first, signal.SIGCONT)
    until(lambda: "worker 1 left" in log_of(0), "node 0 trains alone")
    os.killpg(second, signal.SIGCONT)
    until(lambda: re.search(r"begins at step \d+, with", log_of(1)), "node 1 is back")
    assert int(re.findall(r"begins at step (\d+), with", log_of(1))[0]) >= 80
