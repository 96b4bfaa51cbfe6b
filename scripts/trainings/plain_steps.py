"""Measures what `distsgd start` adds to the steps of a plain script on one machine.

    python scripts/trainings/plain_steps.py > results/speed/plain_steps.md

It runs itself alone and under `start` in turns. A step trains 16 small layers, and waits 45 ms as for a GPU.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

import torch

PAIRS = 3
STEPS = 100
DEVICE_S = 0.045
KINDS = "with a loader", "without a loader"


def train(has_loader: bool) -> float:
    """Return the median time of a step."""
    torch.set_num_threads(1)
    model = torch.nn.Sequential(*(torch.nn.Linear(64, 64) for _ in range(16)))
    optimizer = torch.optim.AdamW(model.parameters())
    data = torch.utils.data.TensorDataset(torch.randn(32 * STEPS, 64))
    drawn = (data[torch.randint(len(data), (32,))] for _ in range(STEPS))
    times = []
    for [x] in torch.utils.data.DataLoader(data, 32, shuffle=True) if has_loader else drawn:
        optimizer.zero_grad()
        model(x).square().mean().backward()
        time.sleep(DEVICE_S)
        optimizer.step()
        times.append(time.perf_counter())
    return statistics.median(after - before for before, after in pairwise(times))


def step_ms(kind: str, is_started: bool) -> float:
    with tempfile.TemporaryDirectory() as folder:
        launcher = [sys.executable, "-m", "distsgd.cli", "start", f"{folder}/place", "--"] * is_started
        command = [*launcher, sys.executable, str(Path(__file__).resolve()), kind]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
        return 1000 * float(Path(folder, "seconds").read_text())


def main() -> None:
    print("| script | step alone (ms) | added by `start` (ms) | ratio in each pair |\n|---|--:|--:|---|")
    for kind in KINDS:
        pairs = [(step_ms(kind, False), step_ms(kind, True)) for _ in range(PAIRS)]
        alone_ms = statistics.median(alone for alone, _ in pairs)
        added_ms = statistics.median(ours - alone for alone, ours in pairs)
        ratios = ", ".join(f"{ours / alone:.3f}" for alone, ours in pairs)
        print(f"| {kind} | {alone_ms:.1f} | {added_ms:.2f} | {ratios} |")


if __name__ == "__main__":
    if sys.argv[1:]:
        Path("seconds").write_text(str(train(sys.argv[1] == KINDS[0])))
    else:
        main()
