"""No simulated run sees the globals that the user's code has left in another, or in its own failed attempt."""

import signal
import textwrap
from pathlib import Path

import pytest
from commandline import content, finish, runs, start, type_in, until

LINE = ("-m", "launcher=simulated", "nodes=4", "gpus_per_node=1", "steps=8", "optimizer=plain_sgd", "batch_size=8")
CODE = """
from dataclasses import dataclass

import numpy as np
import torch
from torch import nn

from distsgd import Stepwise

errors, masks, steps, noise = {}, {}, [], np.random.default_rng(0)


@dataclass
class Plain(Stepwise):
    async def step(self, worker, s):
        g = await worker.all_reduce(await worker.gradient(s.x), worker.everyone)
        s.x = worker.descend(s.x, g * self.factor(worker))
        s.k += 1

    def factor(self, worker):
        return 1


class Feedback(Stepwise):
    async def step(self, worker, s):
        g = await worker.gradient(s.x) + errors.get(worker.rank, 0.0)
        errors[worker.rank] = g - (sent := g.sign() * g.abs().mean())
        s.x = worker.descend(s.x, await worker.all_reduce(sent, worker.everyone))
        s.k += 1


class Late(Plain):
    def factor(self, worker):
        steps.append(None)
        if worker.epoch > 0.1 and worker.rank == 0:
            with open("counted.txt", "a") as file:
                print(len(steps), file=file)
        return 1


class Masked(nn.Module):
    def __init__(self, classes):
        super().__init__()
        self.layer = nn.Linear(64, classes)
        self.mask = masks.setdefault("first", torch.rand(64))

    def forward(self, x):
        return self.layer(x.flatten(1) * self.mask)


class Noisy(torch.optim.SGD):
    def step(self):
        for group in self.param_groups:
            for each in group["params"]:
                each.grad += 0.1 * noise.normal()
        super().step()
"""
ON_IMPORT = """
scale = float(torch.rand(()))


class Scaled(Plain):
    def factor(self, worker):
        return scale
"""


def losses(folder: Path, code: str, *line: str) -> dict[int, float]:
    """Return the final loss of each seed."""
    folder.mkdir()
    (folder / "mine.py").write_text(code)
    done = type_in(*LINE, *line, cwd=folder)
    assert (done.status, done.stderr) == (0, ""), done.stdout
    assert "ended early" not in done.stdout
    return {each["seed"]: each["loss_mean_model"] for each in (content(run / "summary.json") for run in runs(folder))}


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "part",
    [
        "algorithm=mine:Feedback",
        "algorithm=mine:Feedback problem.batched=false",
        "algorithm=mine:Scaled",
        "model=mine:Masked",
        "model=mine:Masked algorithm=adpsgd",
        "optimizer._target_=mine.Noisy",
        "optimizer._target_=mine.Noisy model.hidden=[4096,256]",
    ],
)
def test_a_run_is_the_same_alone_and_in_a_sweep(part: str, tmp_path: Path) -> None:
    code = CODE + ON_IMPORT * ("Scaled" in part)
    alone = losses(tmp_path / "alone", code, *part.split(), "seed=1", "launcher.threads=3")
    swept = losses(tmp_path / "swept", code, *part.split(), "seed=0,1", "launcher.at_once=1", "launcher.threads=1")
    assert swept[1] == alone[1] != swept[0]


@pytest.mark.slow
def test_the_event_engine_finds_nothing_of_a_failed_stacked_attempt(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(CODE)
    done = type_in(*LINE, "algorithm=mine:Late", cwd=tmp_path)
    assert any(line.startswith("stacked engine, ") for line in done.lines)
    assert "; needed the event engine (the method uses worker.rank, at mine.py:" in done.lines[-1]
    assert int((tmp_path / "counted.txt").read_text().split()[-1]) <= 4 * 8


@pytest.mark.slow
def test_an_ordinary_method_is_still_trained_once_for_a_sweep(tmp_path: Path) -> None:
    counting = """
        class Counting(Plain):
            def begin(self, worker, x):
                print("begins with", worker.rows, "rows")
                return super().begin(worker, x)
    """
    losses(
        tmp_path / "a", CODE + textwrap.dedent(counting), "algorithm=mine:Counting", "seed=0,1,2", "launcher.at_once=1"
    )
    for run in runs(tmp_path / "a"):
        assert [line for line in (run / "log/rank-00000.log").read_text().splitlines() if "begins" in line] == [
            "begins with 12 rows"
        ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mishap", "said"),
    [("1 / 0", "ZeroDivisionError"), ("os.kill(os.getpid(), 9)", "memory ran out"), ("exit(0)", "SystemExit")],
)
def test_a_failure_in_the_users_process_fails_its_run(mishap: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(f"{CODE}\nimport os\nPlain.factor = lambda *_: {mishap}\n")
    done = type_in(*LINE, "algorithm=mine:Plain", cwd=tmp_path)
    assert (done.status, done.stderr) == (1, "")
    assert said in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_stopping_the_launcher_ends_the_users_process(number: int, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(CODE)
    process = start(*LINE, "algorithm=mine:Plain", "steps=10000000", cwd=tmp_path)
    until(lambda: any(tmp_path.glob("results/runs/*/*/rank-00000.jsonl")), "the run has begun")
    process.send_signal(number)
    assert finish(process).status in (128 + number, -number)  # and nothing is left behind
