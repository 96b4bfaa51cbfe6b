"""A "cuda", an "mps" and a CPU worker train together over TCP. Each is killed once, and all end with one model."""

import multiprocessing
import signal
from contextlib import closing
from multiprocessing.connection import wait

import pytest
import stand_in
import torch
from networks.reserved_port import reserved_port
from torch import nn

from distsgd import DistributedOptimizer

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
DEVICES, PERIOD, NEVER = ["cuda", "mps", "cpu"], 4, 10**9


def work(pipe, rank, address):
    """Ask before each step whether to take it. At the end, send the weights."""
    if (device := DEVICES[rank]) != "cpu":
        stand_in.install(device)
    torch.manual_seed(rank)
    model = nn.Sequential(nn.Linear(8, 32), nn.Tanh(), nn.Linear(32, 8)).to(device)
    method = {"period": PERIOD, "outer_momentum": 0.3, "compression": "int8"}
    team = {"elastic": address, "rank": rank, "workers": len(DEVICES), "timeout_s": 120, "detection_s": 120}
    inner = torch.optim.AdamW(model.parameters())
    pipe.send("imported")
    optimizer = DistributedOptimizer(inner, model, "diloco", **method, **team)
    for step in optimizer.steps(NEVER):
        pipe.send(step)
        if not pipe.recv():
            break
        x = torch.randn(16, 8, device=device)
        (model(x) - x.sin()).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
    optimizer.finish()
    pipe.send(nn.utils.parameters_to_vector(model.parameters()).tolist())


class Team:
    def __init__(self):
        self.address, self.last = f"tcp://127.0.0.1:{reserved_port()}/run", NEVER
        self.processes, self.pipes, self.steps, self.weights = {}, {}, {}, {}

    def start(self, *ranks):
        """The others pause during the imports, which would otherwise compete with them for the cores."""
        context = multiprocessing.get_context("spawn")
        for rank in ranks:
            self.pipes[rank], theirs = context.Pipe()
            self.steps[rank] = []
            with theirs:
                self.processes[rank] = context.Process(target=work, args=(theirs, rank, self.address))
                self.processes[rank].start()
        for rank in ranks:
            self.pipes[rank].recv()

    def kill(self, rank):
        (process := self.processes.pop(rank)).kill()
        process.join()
        self.pipes.pop(rank).close()
        return process.exitcode

    def answer(self):
        running = {pipe: rank for rank, pipe in self.pipes.items() if rank not in self.weights}
        for pipe in wait(running):
            if isinstance(message := pipe.recv(), int):
                self.steps[running[pipe]].append(message)
                pipe.send(message < self.last)
            else:
                self.weights[running[pipe]] = message

    def furthest(self):
        return max(max(steps, default=0) for steps in self.steps.values())

    def train(self):
        """Let all running workers take part in two more means."""
        while not all(self.steps.values()):
            self.answer()
        goal = self.furthest() + 2 * PERIOD + 1
        while any(self.steps[rank][-1] < goal for rank in self.pipes):
            self.answer()

    def finish(self):
        self.last = self.furthest() + 1
        while len(self.weights) < len(DEVICES):
            self.answer()
        return [*self.weights.values()]

    def close(self):
        for rank in [*self.processes]:
            self.kill(rank)


def test_each_of_three_unequal_workers_is_killed_and_returns(monkeypatch):
    settings = {"GLOO_SOCKET_IFNAME": "lo", "DISTSGD_SECRET": "the secret of this test"}
    for name, value in (stand_in.WITHOUT_COMPILERS | settings).items():
        monkeypatch.setenv(name, value)
    with closing(Team()) as team:
        team.start(*range(len(DEVICES)))
        team.train()
        for rank in range(len(DEVICES)):  # the first one has the server
            reached = team.furthest()
            assert team.kill(rank) == -signal.SIGKILL
            team.train()
            team.start(rank)
            team.train()
            assert team.steps[rank][0] > reached
        first, *others = team.finish()
    assert others == [first, first]
    assert torch.tensor(first).isfinite().all()
