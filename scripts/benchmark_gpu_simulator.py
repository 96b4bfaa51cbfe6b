"""Race the simulator on one GPU against a plain loop and JAX by hand, in milliseconds for one step of all workers.

    python scripts/benchmark_gpu_simulator.py [--only PATTERN] [--turns 3] [--seconds 1.5] [--rows-at-once 1]

Ours is `run-experiment` with its clock and records, on made-up data. A long run is compiled, and a short one is not.
The contestants of some rows start together, and wait once they have taken some steps. Then they get the GPU in turns.
The `held out` works were chosen before the backend first ran. PATTERN is searched in names such as "ResNet-18s: JAX".
"""

import argparse
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from itertools import batched
from pathlib import Path

import numpy as np
from gpu_peers import WORKS, Work

HERE = Path(__file__).absolute().parent
COMMON = "launcher=simulated gpus_per_node=1 schedule=constant steps=1M checkpoint_every_s=null results_dir=."
IMAGES = "dataset=cifar10 dataset.root=../data"
TEXT = "dataset=text dataset.root=../data/text.txt dataset.length=256"
SELDOM = "evaluation.every_steps=1M dataset.test_samples=8"
RING = "algorithm=dpsgd topology=ring"
VARIANTS = {  # of the first work
    "the same, each of 8 rates": f"-m {RING} {SELDOM} optimizer.lr=.01,.02,.03,.04,.05,.06,.07,.08",
    "the same with CHOCO": f"algorithm=choco {SELDOM}",
    "the same with AD-PSGD": f"algorithm=adpsgd {SELDOM}",
    "the same, evaluated each epoch": RING,
}
COLUMNS = "long run", "short run", "loop", "JAX"
PATIENCE_S = 200
Cell = tuple[str, str]  # a row and a column


def write_data(folder: Path) -> None:
    """Write noise in the format of CIFAR-10, and a text."""
    folder.mkdir()
    random = np.random.default_rng(0)
    for name in [*(f"data_batch_{number}" for number in range(1, 6)), "test_batch"]:
        records = random.integers(256, size=(10_000, 3073), dtype=np.uint8)
        records[:, 0] %= 10
        records.tofile(folder / f"{name}.bin")
    (folder / "text.txt").write_text(" ".join(f"{k} squared is {k * k}." for k in range(200_000)))


def ours(work: Work, method: str | None = None) -> dict[str, list[str]]:
    if method is None:
        local = f"algorithm=fedavg algorithm.period={work.period} clients=1000 dataset.augment=false"
        plain = "optimizer=plain_sgd optimizer.weight_decay=0"
        method = f"{local} {plain} {SELDOM}" if work.period else f"{RING} {SELDOM}"
    rate = "" if "optimizer.lr" in method else f"optimizer.lr={work.lr}"
    size = f"model={work.model} nodes={work.workers} batch_size={work.batch}"
    command = f"run-experiment {method} {rate} {size} {TEXT if work.is_text else IMAGES} {COMMON}".split()
    return {"long run": command, "short run": [*command, "problem.compile=false"]}


def commands() -> dict[str, dict[str, list[str]]]:
    """Return the command of each row and column."""
    rows = {}
    for number, (name, work) in enumerate(WORKS.items()):
        peers = ["loop"] if work.is_text else ["loop", "JAX"]
        rows[name] = ours(work) | {peer: [sys.executable, str(HERE / "gpu_peers.py"), name, peer] for peer in peers}
        rows |= {variant: ours(work, method) for variant, method in VARIANTS.items() if number == 0}
    return rows


class Contestant:
    """A command that trains in its own folder, and appends rows with a `step` to a file for each of its runs."""

    def __init__(self, command: list[str], folder: Path) -> None:
        self.folder, self.is_evaluated = folder, command[0] == "run-experiment" and SELDOM.split()[0] not in command
        variables = os.environ | {"PYTHONPATH": os.pathsep.join([str(HERE), os.environ.get("PYTHONPATH", "")])}
        with (folder / "output").open("w") as log:
            self.process = subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log, process_group=0)

    def send(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def steps(self) -> int:
        """Return the steps that its runs have taken together. With evaluations, only whole epochs count."""
        files = self.folder.rglob("evaluations.jsonl" if self.is_evaluated else "rank-*.jsonl")
        return sum(
            int(each) for file in files for each in re.findall(rb'"step": (\d+),', file.read_bytes()[-4000:])[-1:]
        )

    def turn(self, seconds: float) -> float:
        """Let it train, and return the milliseconds per step between its first and its last sign of progress."""
        marks, seen = list[tuple[float, int]](), self.steps()
        self.send(signal.SIGCONT)
        while len(marks) < 3 or marks[-1][0] - marks[1][0] < seconds:  # the first may be from before the pause
            if self.process.poll() is not None:
                sys.exit((self.folder / "output").read_text())
            time.sleep(0.002)
            if self.steps() > seen:
                at_s = time.perf_counter()
                time.sleep(0.02)  # the other runs of a sweep write their rows too
                marks.append((at_s, seen := self.steps()))
        self.send(signal.SIGSTOP)
        return 1e3 * (marks[-1][0] - marks[1][0]) / (marks[-1][1] - marks[1][1])


def warm_up(contestants: dict[Cell, Contestant]) -> None:
    """Pause each contestant after its first steps. Drop those that fail, or take too long."""
    waiting, end_s = dict(contestants), time.monotonic() + PATIENCE_S
    while waiting:
        time.sleep(0.1)
        for name, each in [*waiting.items()]:
            if each.steps():
                waiting.pop(name).send(signal.SIGSTOP)
            elif each.process.poll() is not None or time.monotonic() > end_s:
                print(f"{name} has not started:\n{(each.folder / 'output').read_text()[-2000:]}", flush=True)
                waiting.pop(name).send(signal.SIGKILL)
                del contestants[name]


def timed(commands: dict[Cell, list[str]], folder: Path, turns: int, seconds: float) -> list[dict[Cell, float]]:
    """Return the milliseconds of these contestants in each turn. `folder` has the data."""
    with ExitStack() as running:
        contestants = {cell: Contestant(each, Path(tempfile.mkdtemp(dir=folder))) for cell, each in commands.items()}
        for each in contestants.values():
            running.callback(each.process.wait)
            running.callback(each.send, signal.SIGKILL)
        warm_up(contestants)
        return [{cell: each.turn(seconds) for cell, each in contestants.items()} for _ in range(turns)]


def line_of(row: str, turns: list[dict[Cell, float]]) -> str:
    """Return a row of the table: the medians of its contestants' times, and of their ratio."""
    times = {column: [turn[row, column] for turn in turns if (row, column) in turn] for column in COLUMNS}
    ratios = [jax / own for jax, own in zip(times["JAX"], times["long run"], strict=False)]
    cells = (f"{statistics.median(each):.3g}" if each else "" for each in (*times.values(), ratios))
    return f"| {row} | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", default="")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.5, help="of one turn")
    parser.add_argument("--rows-at-once", type=int, default=1, help="they compile side by side, and share the memory")
    arguments = parser.parse_args()
    cells = {(row, column): each for row, own in commands().items() for column, each in own.items()}
    cells = {cell: each for cell, each in cells.items() if re.search(arguments.only, ": ".join(cell))}
    print(f"| work | {' | '.join(COLUMNS)} | JAX / long run |\n|---|{'--:|' * (len(COLUMNS) + 1)}")
    with tempfile.TemporaryDirectory() as folder:
        write_data(Path(folder, "data"))
        for rows in batched(dict.fromkeys(row for row, _ in cells), arguments.rows_at_once, strict=False):
            chosen = {cell: each for cell, each in cells.items() if cell[0] in rows}
            turns = timed(chosen, Path(folder), arguments.turns, arguments.seconds)
            print(*(line_of(row, turns) for row in rows), sep="\n", flush=True)


if __name__ == "__main__":
    main()
