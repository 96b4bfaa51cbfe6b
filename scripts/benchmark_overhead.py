"""Compare our time per iteration with a hand-written loop that has the same model, data and processes.

    python scripts/benchmark_overhead.py [--pairs 7] [--case lenet resnet18 gpt] [--nodes 2] [--against CHECKOUT]
        [--algorithm allreduce "allreduce compression=power_sgd"]

`run-experiment` and scripts/plain_ddp.py take turns of a few seconds, so both see the same machine load. Both runs are
split into equally many parts. Each pair of parts gives a ratio of median times, and the script prints the median ratio
and its range. It also measures the recorder and the coroutine driver. Quote the ratios, not the times.

bfloat16 and power_sgd are compared with torch's DDP hooks. --against compares with another checkout of distsgd.
--adding failures.collective=continue compares a run with and without a setting.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import torch

from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config

HERE = Path(__file__).resolve().parent
WARM_UP = 10
TURN_S = {"lenet": 1.5, "resnet18": 20.0, "gpt": 1.5}
"""Runs need many iterations, so that those interrupted by a pause do not move the median."""
CASES = {  # an epoch is a pair
    "lenet": ["dataset=fashion_mnist", "model=lenet", "batch_size=32", "dataset.train_samples=38400"],
    "resnet18": ["dataset=synthetic", "model=resnet18_cifar", "batch_size=16", "dataset.train_samples=640"],
    "gpt": ["dataset=shakespeare", "model=gpt", "batch_size=4", "dataset.train_samples=400", "dataset.test_samples=4"],
}


def started(*command: str, checkout: Path | None = None) -> subprocess.Popen[bytes]:
    """Start a command in its own process group, optionally from another checkout."""
    environment = os.environ if checkout is None else {**os.environ, "PYTHONPATH": str(checkout.resolve())}
    return subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True, env=environment)


def take_turns(turn_s: float, *commands: subprocess.Popen[bytes]) -> None:
    """Let the paused commands run one at a time until all have finished."""
    for command in itertools.cycle(commands):
        if all(each.returncode is not None for each in commands):
            return
        if command.returncode is None:
            os.killpg(command.pid, signal.SIGCONT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                command.wait(turn_s)
                assert command.returncode == 0, f"{command.args!r} has failed"
                continue
            os.killpg(command.pid, signal.SIGSTOP)


def end(command: subprocess.Popen[bytes]) -> None:
    """Kill the paused commands, so that a failure leaves none behind."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(command.pid, signal.SIGKILL)
    command.wait()


def train(
    case: str, algorithm: str, nodes: int, epochs: int, folder: Path, checkout: Path | None, stack: contextlib.ExitStack
) -> tuple[subprocess.Popen[bytes], Path]:
    """Start our run and pause it once it trains. Return it and the file with its times."""
    run = started(
        *("run-experiment", *f"algorithm={algorithm}".split(), "launcher=local", "device=cpu", "schedule=constant"),
        *(f"epochs={epochs}", f"evaluation.every={epochs}", f"results_dir={folder}", f"nodes={nodes}", *CASES[case]),
        checkout=checkout,
    )
    stack.callback(end, run)
    while not (found := [*folder.glob("runs/*/*/rank-00000.jsonl")]):
        assert run.poll() is None, f"{run.args!r} has failed"
        time.sleep(0.1)
    os.killpg(run.pid, signal.SIGSTOP)
    return run, found[0]


def iteration_times(rows_file: Path) -> list[float]:
    """Read the seconds of each iteration of our run."""
    times = [0.0, *(json.loads(row)["time_s"] for row in rows_file.read_text().splitlines())]
    return [b - a for a, b in itertools.pairwise(times)]


def plain_loop(rows_file: Path, epochs: int, out: Path, stack: contextlib.ExitStack) -> subprocess.Popen[bytes]:
    """Start the hand-written loop with a run's configuration, and pause it once it trains."""
    config = RunFolder(rows_file.parent).config()
    iterations = epochs * config["dataset"]["train_samples"] // config.global_batch_size
    plain = started(sys.executable, str(HERE / "plain_ddp.py"), str(rows_file.parent), str(iterations), str(out))
    stack.callback(end, plain)
    assert plain.stdout is not None
    assert plain.stdout.readline(), f"{plain.args!r} has failed"  # wait until training has started
    os.killpg(plain.pid, signal.SIGSTOP)
    return plain


def compare(case: str, algorithm: str, pairs: int, nodes: int, against: Path | None, adding: str = "") -> None:
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        ours, ours_file = train(case, f"{algorithm} {adding}", nodes, pairs, folder / "ours", None, stack)
        if against is None and not adding:
            out = folder / "seconds.json"
            take_turns(TURN_S[case], ours, plain_loop(ours_file, pairs, out, stack))
            peer_s = json.loads(out.read_text())
        else:
            peer, peer_file = train(case, algorithm, nodes, pairs, folder / "theirs", against, stack)
            take_turns(TURN_S[case], ours, peer)
            peer_s = iteration_times(peer_file)
        ours_s = iteration_times(ours_file)
    peer_name = str(against) if against else "plain loop" if nodes == 1 else "plain DDP"
    peer_name = f"without {adding}" if adding else peer_name
    medians = []
    for pair, (a, b) in enumerate(zip(parts(ours_s, pairs), parts(peer_s, pairs), strict=True)):
        medians.append((statistics.median(a), statistics.median(b)))
        a_s, b_s = medians[-1]
        print(f"  pair {pair + 1}: ours {1e3 * a_s:.2f} ms, {peer_name} {1e3 * b_s:.2f} ms, {a_s / b_s:.3f}")
    ratios = [a / b for a, b in medians]
    a_s, b_s = (statistics.median(each) for each in zip(*medians, strict=True))
    print(
        f"{case:9} {algorithm:10} / {peer_name}: median ratio {statistics.median(ratios):.3f} "
        f"(range {min(ratios):.3f} to {max(ratios):.3f}, {pairs} pairs; medians {1e3 * a_s:.2f} "
        f"and {1e3 * b_s:.2f} ms)",
        flush=True,
    )


def parts(iterations: list[float], count: int) -> list[list[float]]:
    """Drop the warm-up and split the times into equal parts."""
    length = (len(iterations) - WARM_UP) // count
    return [iterations[WARM_UP + part * length :][:length] for part in range(count)]


def bookkeeping() -> None:
    """Measure the seconds per step of the coroutine driver and of the recorder."""
    from distsgd.core.clock import TimeBreakdown, TrainingClock
    from distsgd.core.real.driver import Request, iterates
    from distsgd.runner.training.recording import Journal, Recorder

    async def steps(count: int) -> AsyncGenerator[int, None]:
        for step in range(count):
            await Request(lambda: True)
            await Request(lambda: None)
            yield step

    count = 5000
    start = time.perf_counter()
    for _ in iterates(steps(count)):
        pass
    driver_s = (time.perf_counter() - start) / count
    counted = {"rank": 0, "step": 0, "lr": 0.05, "is_away": False}
    worker: Any = SimpleNamespace(**counted, loss=torch.tensor(0.5), breakdown=TimeBreakdown(), clock=TrainingClock())
    settings = Config(
        {"record_every": 1, "warmup_iterations": WARM_UP, "batch_size": 16, "nodes": 2, "gpus_per_node": 1}
    )
    with tempfile.TemporaryDirectory() as name:
        journal = Journal(Path(name), 0)
        recorder = Recorder(journal, settings, worker, 100, "wall")
        start = time.perf_counter()
        for _ in range(count):
            worker.step += 1
            recorder.step()
        recorder_s = (time.perf_counter() - start) / count
        recorder.close()
        journal.close()
    print(f"per step: coroutine driver {1e6 * driver_s:.1f} us, recorder {1e6 * recorder_s:.1f} us", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=7)
    parser.add_argument("--case", nargs="+", choices=sorted(CASES), default=sorted(CASES))
    parser.add_argument("--algorithm", nargs="+", default=["allreduce", "sgp"])
    parser.add_argument("--nodes", type=int, default=2)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    parser.add_argument("--adding", default="", metavar="KEY=VALUE")
    arguments = parser.parse_args()
    bookkeeping()
    for case in arguments.case:
        for algorithm in arguments.algorithm:
            compare(case, algorithm, arguments.pairs, arguments.nodes, arguments.against, arguments.adding)


if __name__ == "__main__":
    main()
