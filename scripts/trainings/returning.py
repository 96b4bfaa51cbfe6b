"""Paced workers on slow links of networks/internet.py, for benchmark_returns.py. Each notes the time of its steps."""

import copy
import logging
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import torch
from networks.internet import Internet, Machine
from peers import with_torchft
from suite.data import HELD_OUT, images
from suite.loop import schedule
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.runner.emulation.cabling import CABLE

LR, BATCH, TORCHFT_PERIOD, LIGHTHOUSE_PORT = 2e-3, 32, 100, 29510
SAVE_EVERY = 48  # a multiple of the period


class Job(NamedTuple):
    place: str  # for torchft, the address of worker 0
    workers: int
    width: int
    steps: int
    step_s: float
    seed: int = 0
    weights: int | None = None  # the seed of the initial weights, if it is another
    saves: bool = True
    full_handover: bool = False

    @property
    def model_bytes(self) -> int:
        with torch.device("meta"):
            return sum(each.nbytes for each in network(self.width).parameters())


def network(width: int) -> nn.Module:
    return nn.Sequential(nn.Linear(196, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU(), nn.Linear(width, 10))


def slow_machine(internet: Internet, name: str, bytes_per_s: float) -> Machine:
    """Limit both directions. Each has a queue of 50 ms."""
    machine, rate = internet.machine(name), f"rate {8 * bytes_per_s:.0f}bit burst {max(3200, bytes_per_s / 200):.0f}"
    for where, device in ((machine.network, CABLE), (internet.centre, f"port{len(internet.machines)}")):
        where.ip(f"link set {device} gso_max_segs 1")
        with where.entered():
            subprocess.run(f"tc qdisc add dev {device} root tbf {rate} latency 50ms".split(), check=True)
    return machine


def counted(machine: Machine) -> tuple[int, int]:
    """Return the bytes that its network interface has received and sent."""
    with machine.network.entered():
        lines = Path("/proc/thread-self/net/dev").read_text().splitlines()
    [numbers] = [line.partition(":")[2].split() for line in lines if line.strip().startswith(f"{CABLE}:")]
    return int(numbers[0]), int(numbers[8])


def times_of(machine: Machine) -> dict[int, float]:
    """Return when it began each step, in any of its lives."""
    file = machine.disk / "steps"
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return {int(step): float(time_s) for step, time_s in map(str.split, lines)}


class _Learner:
    def __init__(self, job: Job, rank: int) -> None:
        logging.basicConfig(format="%(asctime)s %(message)s", datefmt="%X")
        torch.manual_seed(job.seed if job.weights is None else job.weights)
        self.job, self.rank, self.model = job, rank, network(job.width)
        self.inner = torch.optim.AdamW(self.model.parameters(), LR, fused=True)

    @contextmanager
    def stepping(self, step: int) -> Iterator[None]:
        """Compute the gradient at the pace of the job. The block takes the step."""
        with Path("steps").open("a") as file:
            print(step, begun_s := time.monotonic(), file=file)
        torch.manual_seed((self.job.seed * self.job.steps + step) * self.job.workers + self.rank)
        self._loss(torch.randint(HELD_OUT, len(images()[1]), [BATCH])).backward()
        self.inner.param_groups[0]["lr"] = LR * schedule(step, self.job.steps)
        time.sleep(max(0.0, begun_s + self.job.step_s - time.monotonic()))
        yield
        self.inner.zero_grad()

    def end(self) -> None:
        Path("loss").write_text(str(self._loss(torch.arange(HELD_OUT)).item()))

    def _loss(self, rows: torch.Tensor) -> torch.Tensor:
        pixels, labels = images()
        return nn.functional.cross_entropy(self.model(pixels[rows].flatten(1)), labels[rows])

    def state_dict(self) -> dict[str, Any]:
        return {"model": self.model.state_dict(), "optimizer": self.inner.state_dict()}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.model.load_state_dict(state["model"])
        self.inner.load_state_dict(state["optimizer"])


def with_distsgd(job: Job, rank: int) -> None:
    """At the step in the file `average`, it averages a copy of its model, and stays there until the file is gone."""
    learner, order = _Learner(job, rank), Path("average")
    team: dict[str, Any] = {"elastic": job.place, "rank": rank, "workers": job.workers}
    optimizer = DistributedOptimizer(
        learner.inner, learner.model, "sparseloco", full_handover=job.full_handover, **team
    )
    optimizer.load("out")
    for step in optimizer.steps(job.steps):
        if order.exists() and order.read_text() == str(step):
            _average_a_copy(optimizer, learner.model, order)
        with learner.stepping(step):
            optimizer.step()
        if job.saves and (step + 1) % SAVE_EVERY == 0:
            optimizer.save("out")
    optimizer.finish()
    learner.end()


def _average_a_copy(optimizer: DistributedOptimizer, model: nn.Module, order: Path) -> None:
    ema = copy.deepcopy(model)
    Path("ready").touch()
    while order.exists():
        time.sleep(0.01)
    with optimizer.averaged(ema):
        pass


def with_torchfts_diloco(job: Job, rank: int) -> None:
    """Its compression needs a GPU, so it sends float32."""
    from torchft.coordination import LighthouseServer
    from torchft.local_sgd import DiLoCo

    os.environ["GLOO_SOCKET_IFNAME"] = CABLE
    learner, lighthouse, fewest = _Learner(job, rank), f"{job.place}:{LIGHTHOUSE_PORT}", job.workers - 1
    _server = LighthouseServer(lighthouse, fewest, 60_000, 10) if rank == 0 else None
    own = subprocess.run(["ip", "-brief", "-4", "addr", "show", CABLE], capture_output=True, text=True, check=True)
    host, patience = own.stdout.split()[2].partition("/")[0], timedelta(seconds=1000 * job.step_s)
    manager = with_torchft.manager(learner, rank, host, lighthouse, patience, min_replica_size=fewest)
    outer = torch.optim.SGD(learner.model.parameters(), 0.7, 0.5, nesterov=True)
    with DiLoCo(manager, [learner.model], learner.inner, outer, TORCHFT_PERIOD, use_bucketization=True) as diloco:
        while (first := manager.current_step() * TORCHFT_PERIOD) < job.steps:  # a returning worker jumps
            for step in range(first, first + TORCHFT_PERIOD):
                with learner.stepping(step):
                    learner.inner.step()
        diloco._restore_parameters()
    learner.end()
