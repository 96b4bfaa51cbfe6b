"""Compare the simulator's two engines, in CPU microseconds per worker-step on one thread, with clock and records.

    python scripts/benchmark_stacked.py [--pairs 3] [--only NAME...]

A run's start and its last evaluation cancel out, because each figure is the difference of a long and a short run.
The engines alternate. The works under `held out` were chosen before the stacked engine was first timed.
"""

import argparse
import json
import statistics
import tempfile
import time
from pathlib import Path

import torch
from configuring import configure

from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.stacks.engines import simulate

COMMON = "launcher=simulated launcher.threads=1 gpus_per_node=1 device=cpu evaluation.every_steps=1M"
PLAIN = "optimizer=plain_sgd optimizer.lr=0.05 optimizer.weight_decay=0 schedule=constant"
RING, LOCAL = f"algorithm=dpsgd topology=ring {PLAIN}", f"algorithm=local_sgd algorithm.period=8 {PLAIN}"
FASHION = "dataset=fashion_mnist dataset.test_samples=100"
WIDE = f"{FASHION} model.hidden=[200,200]"
WORKS = {  # the settings, and the steps that the long run adds
    "tiny MLP, ring of 16": (f"{RING} nodes=16 batch_size=11", 800),
    "tiny MLP, local SGD, 16": (f"{LOCAL} nodes=16 batch_size=11", 800),
    "tiny MLP, ring of 256": (f"{RING} nodes=256 batch_size=4", 96),
    "784-200-200-10, ring of 16": (f"{RING} {WIDE} nodes=16 batch_size=32", 160),
    "784-200-200-10, local SGD, 100": (f"{LOCAL} {WIDE} nodes=100 batch_size=10", 32),
    "LeNet, local SGD, 16": (f"{LOCAL} {FASHION} model=lenet nodes=16 batch_size=32", 48),
    "held out: SGP with momentum, 32": ("algorithm=sgp nodes=32", 320),
    "held out: Hier-AVG, Dirichlet, 16": ("algorithm=hier_avg algorithm.S=4 sampling=dirichlet nodes=16", 640),
    "held out: DiLoCo, 784-64-10, 8": (f"algorithm=diloco {FASHION} nodes=8", 640),
    "held out: AllReduce, strided CNN, 8": (f"algorithm=allreduce {FASHION} model=strided_cnn nodes=8", 320),
    "held out: D², quadratics, 32": ("algorithm=d2 topology=ring problem=quadratic nodes=32", 1000),
}


def timed(line: str, steps: int, is_stacked: bool) -> tuple[float, dict[str, float]]:
    """Return the CPU seconds of one run, and its summary."""
    config = configure(*f"{COMMON} {line} steps={steps} problem.batched={is_stacked}".split())
    with tempfile.TemporaryDirectory() as folder:
        (run := RunFolder(Path(folder))).log_folder.mkdir()
        begun_s = time.process_time()
        simulate(config, run.path, torch.device("cpu"))
        return time.process_time() - begun_s, json.loads(run.summary_file.read_text())


def per_step(line: str, steps: int, is_stacked: bool) -> tuple[float, float]:
    """Return the microseconds per worker-step, and the final loss."""
    (short_s, _), (long_s, summary) = (timed(line, length, is_stacked) for length in (8, 8 + steps))
    return 1e6 * (long_s - short_s) / (steps * summary["workers"]), summary["loss_mean_model"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--only", nargs="+", default=[""], help="parts of the works' names")
    arguments = parser.parse_args()
    keep_freed_memory()
    print("| work | events | stacked | times as fast | final losses |\n|---|--:|--:|--:|---|")
    for name, (line, steps) in WORKS.items():
        if any(part in name for part in arguments.only):
            timed(line, 8, is_stacked=True)  # imports and reads what the others need
            pairs = [[per_step(line, steps, each) for each in (False, True)] for _ in range(arguments.pairs)]
            events, stacked = (statistics.median(pair[side][0] for pair in pairs) for side in (0, 1))
            ratio = statistics.median(slow / fast for (slow, _), (fast, _) in pairs)
            losses = ", ".join(f"{loss:.4g}" for _, loss in pairs[0])
            print(f"| {name} | {events:.0f} | {stacked:.1f} | {ratio:.1f} | {losses} |", flush=True)


if __name__ == "__main__":
    main()
