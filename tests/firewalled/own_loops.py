"""Workers in a loop of their own on the machines of scripts/networks/internet.py, and a bucket where they can meet."""

import hashlib
import logging
import os
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from networks.internet import CENTRE, Internet, Machine
from s3_server import S3Server
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.network.tls import Security

PORT, PERIOD, PATIENCE_S = 29500, 20, 180
METHOD: dict[str, Any] = {"method": "streaming_diloco", "compression": "int4", "period": PERIOD, "fragments": 2}


def prepare() -> None:
    """Set up what the machines inherit from this process. That includes no cloud account and no proxy."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "GLOO_")) or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["DISTSGD_SECRET"] = secrets.token_hex(16)
    torch.set_num_threads(1)
    Security()  # this, and the imports of a first optimizer, would take seconds after each kill
    model = nn.Linear(1, 1)
    optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters()), model, **METHOD)
    model(torch.ones(1)).backward()
    optimizer.step()
    optimizer.finish()


def bucket(internet: Internet) -> str:
    server = internet.enter_context(S3Server(internet.folder / "bucket", CENTRE))
    os.environ.update(server.environment)
    return f"{server.url}/run"


def until(holds: Callable[[], object], what: str, machines: Sequence[Machine]) -> None:
    """Wait. If that takes too long or a program fails, raise an error with the output of all machines."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s or any((each.exit_code or 0) > 0 for each in machines):
            outputs = "".join(f"\n--- {each.disk.name}, exit code {each.exit_code}\n{each.output}" for each in machines)
            raise RuntimeError(f"waited in vain for {what}{outputs}")
        time.sleep(0.05)


def digest(tensors: Sequence[torch.Tensor]) -> str:
    return hashlib.sha256(b"".join(x.detach().numpy().tobytes() for x in tensors)).hexdigest()[:8]


def train(rank: int, step_s: float, **settings: Any) -> None:
    """Train up to the step in the file `last`, once there is one."""

    def loss_of(batch: int, size: int) -> torch.Tensor:
        x, noise = torch.randn(2, size, 16, generator=torch.Generator().manual_seed(batch))
        return nn.functional.mse_loss(model(x), x.sin() + 0.3 * noise)

    logging.basicConfig(format="%(asctime)s %(message)s", datefmt="%X")
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 16))
    optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters()), model, rank=rank, **METHOD, **settings)
    last, expected = Path("last"), None
    for step in optimizer.steps(10**9):
        if step != expected:
            print(f"worker {rank} begins at step {step}", flush=True)
        if last.exists() and step >= int(last.read_text() or 10**9):
            break
        with Path("steps").open("a") as file:
            print(step, file=file)
        loss, expected = loss_of(1 + step * optimizer.workers + rank, 32), step + 1
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        time.sleep(step_s)
    optimizer.finish()
    print(f"ends with weights of checksum {digest([*model.parameters()])} and loss {loss_of(0, 10_000).item():.4f}")


class Loops:
    """One worker on each machine."""

    def __init__(self, machines: Sequence[Machine], place: str, step_s: float, **settings: Any) -> None:
        self.machines = machines
        self._train = partial(train, step_s=step_s, elastic=place, workers=len(machines), **settings)

    def start(self, rank: int) -> None:
        self.machines[rank].start(partial(self._train, rank))

    def steps(self, rank: int) -> list[int]:
        """Return all steps that a worker has taken, in all its lives."""
        file = self.machines[rank].disk / "steps"
        return [*map(int, file.read_text().split())] if file.exists() else []

    def newest(self) -> int:
        return max((step for rank in range(len(self.machines)) for step in self.steps(rank)), default=0)

    def wait_until_all_train(self) -> None:
        """Nobody can take a period of steps without a mean."""
        goal, ranks = self.newest() + PERIOD, range(len(self.machines))
        until(lambda: all(self.steps(rank)[-1:] > [goal] for rank in ranks), f"step {goal}", self.machines)

    def end_at(self, step: int) -> None:
        for each in self.machines:
            (each.disk / "last").write_text(str(step))

    def finish(self, step: int | None = None) -> list[str]:
        """End the training soon, or at a step. Return each worker's output."""
        self.end_at(step or self.newest() + 3 * PERIOD)
        until(lambda: all(each.exit_code == 0 for each in self.machines), "the end", self.machines)
        return [each.output for each in self.machines]
