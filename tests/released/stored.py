"""Runs and loops that both the third release and today's code can execute.

`python stored.py`, with the release on PYTHONPATH, leaves their results in the current folder.
"""

import multiprocessing
import os
import sys
from pathlib import Path

from typed import said

import distsgd

SMALL = ("nodes=2", "launcher=local", "device=cpu", "model.hidden=[16]", "batch_size=8", "steps=12")
SMALL = (*SMALL, "evaluation.every_steps=3", "checkpoint_every=7")
DILOCO = ("algorithm=diloco", "algorithm.period=3")
PLAIN = ("optimizer.momentum=0", "optimizer.nesterov=false")
RUNS = {
    "int4": (*SMALL, *DILOCO, "compression=int4"),
    "power_sgd": (*SMALL, "algorithm=allreduce", "compression=power_sgd"),
    # Without momentum, one worker's state after a mean is that of all. So even this run resumes bit for bit.
    "elastic": (*SMALL, *DILOCO, "failures.collective=continue", "optimizer=sgd", *PLAIN),
}
STEPS = 12
COMPRESSED = {"name": "compressed", "save_at": 5, "momentum": 0.9, "compression": "int8"}  # between two means
ELASTIC = {"name": "elastic", "save_at": 6}  # after a mean


def loop(name, save_at, momentum=0.0, until=STEPS, **settings):
    """Train with DiLoCo, from a checkpoint if there is one. Return the steps that were taken, and the weights."""
    import torch

    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(4, 32), torch.nn.Tanh(), torch.nn.Linear(32, 4))
    inner = torch.optim.SGD(model.parameters(), lr=0.1, momentum=momentum)
    optimizer = distsgd.DistributedOptimizer(inner, model, "diloco", period=3, **settings)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 4, 0.5)
    file, taken = Path(f"{name}-{optimizer.rank}.pt"), []
    if file.exists():
        for each, state in zip((optimizer, scheduler), torch.load(file), strict=True):
            each.load_state_dict(state)
    for step in optimizer.steps(until, scheduler):
        x = torch.randn(8, 4, generator=torch.Generator().manual_seed(2 * step + optimizer.rank))
        (model(x) - x.sin()).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        scheduler.step()
        taken.append(step)
        if step + 1 == save_at:
            torch.save([optimizer.state_dict(), scheduler.state_dict()], file)
    if until < STEPS:  # abandon the training, as if all its workers were killed
        torch.distributed.barrier()
        os._exit(0)
    optimizer.finish()
    return taken, torch.nn.utils.parameters_to_vector(model.parameters()).tolist()


def loops(rank):
    import torch

    torch.set_num_threads(1)
    torch.distributed.init_process_group("gloo", init_method=Path("store").absolute().as_uri(), rank=rank, world_size=2)
    whole = {"compressed": loop(**COMPRESSED), "elastic": loop("finished", None, elastic="finished")}
    torch.save(whole, f"whole-{rank}.pt")
    loop(**ELASTIC, until=8, elastic="abandoned")


def main():
    from distsgd.runner.main import main as run_experiment

    assert Path(distsgd.__file__).is_relative_to(os.environ["PYTHONPATH"].split(":")[0])
    for name, line in RUNS.items():
        said(run_experiment, *line, f"results_dir={name}")
    forked = multiprocessing.get_context("forkserver")  # the server of the runs has already imported torch
    processes = [forked.Process(target=loops, args=[rank]) for rank in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    sys.exit(any(process.exitcode for process in processes))


if __name__ == "__main__":
    main()
