"""`elastic=True` with real kills and freezes. The tests decide how far the workers may train, so any speed is fine."""

import itertools
import json
import multiprocessing
import os
import re
import signal
import time
import warnings
from pathlib import Path

import pytest
import torch
from commandline import start
from loops import loss_of, network, vector, wrapped
from rank_pool import serve
from torch import nn

from distsgd.core.elastic import timing
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.runner.runs.files import read_rows, replacing

pytestmark = pytest.mark.multiproc
FORKS = multiprocessing.get_context("forkserver")
NEVER = 10**9


def script(folder, rank, workers, method, settings, limits):
    def is_silent(team, peer, share=1.0, by_time=Membership.is_silent):
        """On a busy machine, any worker may miss the short detection_s. So it only applies to the frozen one.

        core/elastic/test_team.py tests the unchanged rule, on a clock that the test moves.
        """
        return by_time(team, peer, share) if peer.name == team.view.members.get(limits[2]) else peer.is_lost

    warnings.simplefilter("error")
    Membership.is_silent = is_silent
    timing.SHORTEST_DEATH_S = 0.5
    os.environ.update(RANK=str(rank), WORLD_SIZE=str(workers), GLOO_SOCKET_IFNAME="lo")
    model = network(nn.BatchNorm1d(9), seed=os.getpid())
    model, optimizer = wrapped(method, model, adam, elastic=folder, detection_s=1, timeout_s=200, **settings)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.999)
    scaler = torch.GradScaler("cpu", growth_factor=1.01, growth_interval=3)
    parts, file = (model, optimizer, scheduler, scaler), folder / f"{rank}.pt"
    for part, state in zip(parts, torch.load(file) if file.exists() else (), strict=False):
        part.load_state_dict(state)
    with (folder / f"{rank}.jsonl").open("a", buffering=1) as log:
        for step in optimizer.steps(NEVER, scheduler, scaler):
            lr = optimizer.param_groups[0]["lr"]
            print(json.dumps({"step": step, "lr": lr, "x": checksum(vector(model)), "pid": os.getpid()}), file=log)
            while step >= limits[0]:
                time.sleep(0.005)
            if step >= limits[1]:
                break
            scaler.scale(loss_of(model, step, [rank])).backward()
            scaler.step(optimizer)
            scaler.update()
            scheduler.step()
            optimizer.zero_grad()
            if step % 2:
                with optimizer.averaged():
                    pass
            if step % 4 == 3:
                with replacing(file) as draft:
                    torch.save([part.state_dict() for part in parts], draft)
    optimizer.finish()
    torch.save((vector(model), optimizer.stats()), folder / f"final-{rank}.pt")


def adam(model):
    return torch.optim.Adam(model.parameters(), lr=0.01)


def until(holds):
    deadline_s = time.monotonic() + 200
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


class Workers:
    def __init__(self, folder):
        serve()
        self.folder, self.processes = folder, {}
        self.limits = FORKS.RawArray("q", [0, NEVER, -1])  # the steps at which all wait, and end; the frozen rank

    def begin(self, workers, method, **settings):
        self.arguments = workers, method, settings, self.limits
        self.start(*range(workers))
        self.train(*range(workers))

    def start(self, *ranks):
        for rank in ranks:
            self.processes[rank] = FORKS.Process(target=script, args=(self.folder, rank, *self.arguments))
            self.processes[rank].start()

    def kill(self, *ranks):
        for rank in ranks:
            self.processes[rank].kill()
            self.processes.pop(rank).join()

    def freeze(self, rank):
        os.kill(self.processes[rank].pid, signal.SIGSTOP)
        self.limits[2] = rank

    def thaw(self, rank):
        self.limits[2] = -1
        os.kill(self.processes[rank].pid, signal.SIGCONT)

    def rows(self, rank):
        return [*read_rows(file)] if (file := self.folder / f"{rank}.jsonl").exists() else []

    def step_of(self, rank):
        return max((row["step"] for row in self.rows(rank)), default=0)

    def train(self, *ranks):
        """Let the workers go on until each of these has got 8 steps further than any worker could before."""
        goal = self.limits[0] + 8

        def have_arrived():
            assert all(process.is_alive() for process in self.processes.values())
            self.limits[0] = max(self.limits[0], max(map(self.step_of, ranks)) + 2)
            return min(map(self.step_of, ranks)) >= goal

        until(have_arrived)

    def finish(self):
        """Check what holds after any failures, and return the statistics."""
        self.limits[1] = self.limits[0] + 1
        self.limits[0] = NEVER
        until(lambda: not any(process.is_alive() for process in self.processes.values()))
        assert {process.exitcode for process in self.processes.values()} == {0}
        (x, stats), *others = (torch.load(self.folder / f"final-{rank}.pt") for rank in self.processes)
        assert x.isfinite().all()
        assert all(torch.equal(x, other) for other, _ in others)
        for row in itertools.chain(*map(self.rows, self.processes)):
            assert row["lr"] == pytest.approx(0.01 * 0.999 ** row["step"])
        return stats


@pytest.fixture
def workers(tmp_path):
    yield (workers := Workers(tmp_path))
    workers.kill(*workers.processes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "settings", "equal_every"),
    [
        ("allreduce", {}, 1),
        ("diloco", {"period": 3}, 3),
        ("sparseloco", {"period": 3}, None),  # after a round, each worker looks ahead
        pytest.param("osgp", {}, None, marks=pytest.mark.slow),
        pytest.param("dpsgd", {"topology": "ring"}, None, marks=pytest.mark.slow),
        pytest.param("noloco", {"period": 3}, None, marks=pytest.mark.slow),
    ],
)
def test_a_killed_and_a_frozen_worker_return(workers, method, settings, equal_every):
    workers.begin(3, method, **settings)
    if equal_every:  # killed within a step, it may have logged a mean that the others repeat without it
        until(lambda: min(map(workers.step_of, range(3))) >= workers.limits[0])
    workers.kill(0)
    workers.train(1, 2)
    seen, reached = len(workers.rows(0)), min(map(workers.step_of, (1, 2)))
    workers.start(0)  # it loads its old checkpoint
    workers.train(0, 1, 2)
    assert workers.rows(0)[seen]["step"] >= reached

    workers.freeze(1)
    workers.train(0, 2)
    missed = range(workers.step_of(1) + 1, min(map(workers.step_of, (0, 2))))
    workers.thaw(1)  # it may end a step before it learns that it was left out
    workers.train(0, 1, 2)
    stats = workers.finish()
    assert stats["steps_lost"] >= 8
    assert stats["present_share"] == pytest.approx(1 - stats["steps_lost"] / (3 * stats["steps"]), abs=0.05)
    assert stats["time_lost_s"] > 0
    if equal_every:  # so the optimizer, the scaler and the outer momentum were handed over too
        rows = [row for k in range(3) for row in workers.rows(k) if k != 1 or row["step"] not in missed]
        met = {(row["step"], row["x"]) for row in rows if row["step"] % equal_every == 0}
        assert len(met) == len(dict(met))


@pytest.mark.slow
def test_the_script_in_the_manual_survives_with_one_torchrun_per_machine(tmp_path):
    page = (Path(__file__).parents[2] / "docs/own-loop.md").read_text().partition("\n## Surviving failures\n")[2]
    code, arguments = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[:2]
    code = re.sub(r"optimizer = distsgd\.Dist.*\n", lambda _: arguments, code).replace("1000", "800")
    pause = "    while step == 300 and not os.path.exists('go'):\n        __import__('time').sleep(0.01)\n"
    (tmp_path / "train.py").write_text(re.sub(r"for step, x in .*\n", lambda found: found[0] + pause, code))
    [options] = re.findall(r"torchrun (--standalone.*) train.py", page)
    options = re.sub(r"per-node=\d+", "per-node=2", options).split()
    typed = ["--local-addr=127.0.0.1", *options, "train.py"]
    env = dict(re.findall(r"export (\w+)=(\S+)", page), MACHINES="2", GLOO_SOCKET_IFNAME="lo")
    board = Rendezvous(tmp_path / "elastic-team/training-0")
    agents = [start(*typed, cwd=tmp_path, command="torchrun", MACHINE=machine, **env) for machine in "01"]
    try:
        until(lambda: [board.record(rank).get("step") for rank in range(2)] == [300, 300])
        os.kill(killed := board.record(0)["pid"], signal.SIGKILL)
        until(lambda: board.record(0).get("pid", killed) != killed)
        (tmp_path / "go").touch()
        until(lambda: all(agent.returncode is not None for agent in agents))
    finally:
        for agent in agents:
            agent.process.terminate()
        outputs, errors = zip(*(agent.communicate() for agent in agents), strict=True)
        print(*errors)
    assert [agent.returncode for agent in agents] == [0, 0]
    for output in outputs:
        assert "'steps': 800" in output
        assert "'steps_lost': 0" not in output
    assert float(re.findall(r"loss (\S+)", outputs[1])[-1]) < 0.1
