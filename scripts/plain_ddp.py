"""A hand-written training loop with torch's DDP: the baseline of `scripts/benchmark_overhead.py`.

Only the model and the batches come from distsgd. Rank 0 writes the seconds of each iteration to a JSON file.

    python scripts/plain_ddp.py RUN ITERATIONS OUT.json      # RUN: the folder of a run of ours, for its configuration
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
from plain_training import optimizer_of, step
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.multiprocessing.spawn import spawn
from torch.nn.parallel import DistributedDataParallel

from distsgd.runner.configuration.factories import make_model, make_sampler
from distsgd.runner.data import load
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config


def process(rank: int, run: Path, iterations: int, out: str) -> None:
    torch.set_num_threads(1)
    config = RunFolder(run).config()
    alone = config["nodes"] == 1
    if not alone:
        dist.init_process_group("gloo", init_method=f"file://{out}.store", rank=rank, world_size=config["nodes"])
    dataset = load(config["dataset"])
    batches = dataset.batches(make_sampler(config, dataset), rank, config["seed"])
    model = make_model(config, dataset)
    if not alone:
        model = DistributedDataParallel(model)
        compress(model, config)
    optimizer = optimizer_of(model, config)
    seconds = []
    for iteration in range(iterations):
        start = time.perf_counter()
        step(model, optimizer, batches(iteration), config)
        seconds.append(time.perf_counter() - start)
        if iteration == rank == 0:
            print("it trains", flush=True)
    if rank == 0:
        Path(out).write_text(json.dumps(seconds))
    if not alone:
        dist.destroy_process_group()


def compress(model: DistributedDataParallel, config: Config) -> None:
    """Have torch compress gradients as the run does."""
    compression = config["compression"]
    if config["choices"]["compression"] == "bfloat16":
        model.register_comm_hook(None, default_hooks.bf16_compress_hook)
    elif config["choices"]["compression"] == "power_sgd":
        state = powerSGD_hook.PowerSGDState(None, compression["rank"], start_powerSGD_iter=2)
        model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    else:
        assert not compression, "torch has no such hook"


def main() -> None:
    run, iterations, out = sys.argv[1:]
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
    nodes = RunFolder(Path(run)).config()["nodes"]
    spawn(process, (Path(run), int(iterations), out), nodes)


if __name__ == "__main__":
    main()
