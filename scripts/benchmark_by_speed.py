"""Train in an own loop on three workers of speed 1, 1 and 0.5, with and without `by_speed`.

    python scripts/benchmark_by_speed.py

A step computes the gradient of a small language model, and then sleeps for the rest of its time. Throughput is relative
to one fast machine, so 2.5 is the limit. Three equal workers get as many tokens. Cells have the seeds' mean and range.
"""

import argparse
import bz2
import multiprocessing
import os
import tempfile
import time
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor, nn

from distsgd import DistributedOptimizer

ROOT = Path(__file__).parents[1]
SPEEDS, STEP_S, PERIOD, CONTEXT, BATCH = (1, 1, 0.5), 0.016, 24, 6, 128
METHODS: dict[str, dict[str, Any]] = {
    "sparseloco": {"period": 6},  # the shortest of which equal workers can take five sixths
    "local_sgd": {},
    "diloco": {"outer_momentum": 0.5},
    "streaming_diloco": {"outer_momentum": 0.5, "overlap": 3, "compression": "int4"},
}


class Run(NamedTuple):
    batches: int  # of all workers
    seconds: float
    loss: float

    @property
    def throughput(self) -> float:
        return self.batches / self.seconds


def windows() -> Tensor:
    """Return each character of the text with those before it."""
    text = bytearray(bz2.decompress((ROOT / "runner/data/shakespeare.txt.bz2").read_bytes()))
    tokens: Tensor = torch.unique(torch.frombuffer(text, dtype=torch.uint8), return_inverse=True)[1]
    return tokens.unfold(0, CONTEXT + 1, 1)


def train(text: Tensor, method: str, seed: int, steps: int, step_s: float, **settings: Any) -> Run:
    torch.manual_seed(seed)
    classes, (training, held_out) = int(text.max()) + 1, text.tensor_split([len(text) * 9 // 10])
    hidden = nn.Linear(16 * CONTEXT, 96)
    model = nn.Sequential(nn.Embedding(classes, 16), nn.Flatten(), hidden, nn.ReLU(), nn.Linear(96, classes))
    inner = torch.optim.AdamW(model.parameters(), lr=0.01, fused=True)
    settings = {"period": PERIOD} | METHODS[method] | settings
    optimizer = DistributedOptimizer(inner, model, method, **settings)
    scheduler, stream = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps), torch.Generator()

    def loss_on(batch: Tensor) -> Tensor:
        return nn.functional.cross_entropy(model(batch[:, :-1]), batch[:, -1])

    dist.barrier()
    start_s = time.perf_counter()
    for step in optimizer.steps(steps, scheduler):
        end_s = time.perf_counter() + step_s
        stream.manual_seed(10**6 * seed + step * optimizer.workers + optimizer.rank)
        torch.autograd.backward(loss_on(training[torch.randint(len(training), [BATCH], generator=stream)]))
        time.sleep(max(0.0, end_s - time.perf_counter()))
        optimizer.step()
        optimizer.zero_grad()
        scheduler.step()
    optimizer.finish()
    seconds = time.perf_counter() - start_s
    dist.all_reduce(batches := torch.tensor(optimizer.stats().get("steps_taken", steps)))
    with torch.no_grad():
        return Run(int(batches), seconds, float(loss_on(held_out[::5])))


def spread(values: list[float], digits: int) -> str:
    return f"{mean(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def row(text: Tensor, method: str, seeds: int, steps: int, one_machine: float) -> str:
    step_s = STEP_S + (1 / SPEEDS[dist.get_rank()] - 1) / one_machine  # the rest of a step is slower too
    waiting = train(text, method, 0, 2 * PERIOD, step_s)
    paced = [train(text, method, seed, steps, step_s, by_speed=True) for seed in range(seeds)]
    period = round(METHODS[method].get("period", PERIOD) * mean(SPEEDS))
    equal = [train(text, method, seed, run.batches // len(SPEEDS), 0, period=period) for seed, run in enumerate(paced)]
    losses = " | ".join(spread([run.loss for run in runs], 3) for runs in (paced, equal))
    gains = spread([run.throughput / one_machine for run in paced], 2)
    return f"| `{method}` | {waiting.throughput / one_machine:.2f} | {gains} | {losses} |"


def work(rank: int, folder: str, options: argparse.Namespace) -> None:
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=len(SPEEDS))
    text = windows()
    alone = [train(text, "local_sgd", 0, 150, STEP_S, period=150) for _ in range(2)]  # they only meet at the end
    one_machine = max(run.throughput for run in alone) / len(SPEEDS)
    lines = [
        "| method | throughput without `by_speed` | with `by_speed` | its loss | loss of equal workers |",
        "|---|--:|--:|--:|--:|",
        *(row(text, method, options.seeds, options.steps, one_machine) for method in METHODS),
    ]
    if rank == 0:
        print(*lines, sep="\n")
    dist.destroy_process_group()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=28 * PERIOD)
    options, os.environ["GLOO_SOCKET_IFNAME"] = parser.parse_args(), "lo"
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory() as folder, multiprocessing.get_context("fork").Pool(len(SPEEDS)) as pool:
        pool.starmap(work, [(rank, folder, options) for rank in range(len(SPEEDS))])


if __name__ == "__main__":
    main()
