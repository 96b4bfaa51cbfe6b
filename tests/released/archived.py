"""What the releases ran to fill `archives/`. The tests run the same with today's code.

`python archived.py COMMIT`, with that release on PYTHONPATH, leaves its files in the current folder.
Nothing here quantizes, because another CPU's rounding could then change a result by a whole level.
"""

import multiprocessing
import os
import sys
from contextlib import closing
from importlib import import_module
from pathlib import Path
from typing import Any

import searches
import stopped_stacks
from releases import EIGHTH, FIFTH, FIRST, FOURTH, SECOND, SEVENTH, SIXTH, THIRD
from typed import PRESET, said

STEPS, SAVED_STEP = 12, 7  # that step lies between two means
LOCAL = ("launcher=local", "device=cpu", "nodes=2", f"checkpoint_every={SAVED_STEP}")
SMALL = (*LOCAL, "model.hidden=[4]", "batch_size=64", "epochs=1")
DILOCO = (*SMALL, "algorithm=diloco", "algorithm.period=3")
FEDERATED = ("clients=4", "sampling=dirichlet", "algorithm.period=3")
RUNS = {
    FIRST: {
        "sgp": (*SMALL, "algorithm=sgp", "algorithm.overlap=1", "algorithm.merge=exact"),
        "own": (*LOCAL, "epochs=1", *PRESET),
    },
    SECOND: {"diloco": (*DILOCO, "compression=top_k")},
    THIRD: {"power_sgd": (*SMALL, "algorithm=allreduce", "compression=power_sgd")},
    FOURTH: {"diloco": (*DILOCO, "compression=top_k")},
    FIFTH: {"diloco": (*DILOCO, "compression=top_k"), "dpsgd": (*SMALL, "algorithm=dpsgd")},
    SIXTH: {
        "diloco": (*DILOCO, "compression=top_k"),
        "dpsgd": (*SMALL, "algorithm=dpsgd", "topology=ring"),
        "sgp": (*SMALL, "algorithm=sgp", "topology=star"),
    },
    SEVENTH: {
        "diloco": (*DILOCO, "compression=top_k"),
        "own": (*SMALL, "algorithm=my_parts:Averaging"),
        "batch_norm": (*LOCAL, "model=my_parts:normalized", "batch_size=64", "epochs=1", "algorithm=dpsgd"),
        "variables": (*SMALL, "algorithm=allreduce", "launcher.variables.NCCL_IB_DISABLE=1"),
        "dirichlet": (*SMALL, "algorithm=d2", "topology=chain", "sampling=dirichlet"),
    },
    EIGHTH: {
        "diloco": (*DILOCO, "compression=top_k"),
        "fedavg": (*SMALL, *FEDERATED, "algorithm=fedavg"),
        "scaffold": (*SMALL, *FEDERATED, "algorithm=scaffold"),
    },
}


class Loop:
    """A user's own loop with DiLoCo. Its data need no random numbers."""

    def __init__(self, **settings: Any) -> None:
        import torch
        from torch import nn

        from distsgd import DistributedOptimizer

        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 4))
        inner = torch.optim.SGD(self.model.parameters(), lr=0.1, momentum=0.9)
        self.optimizer = DistributedOptimizer(inner, self.model, "diloco", period=3, **settings)
        self.scheduler = torch.optim.lr_scheduler.StepLR(self.optimizer, 4, 0.5)

    def train(self, until: int) -> list[int]:
        """Return the steps that were taken."""
        import torch

        taken = []
        for step in self.optimizer.steps(until, self.scheduler):
            x = (torch.arange(32.0).view(8, 4) * (1 + 2 * step + self.optimizer.rank)).cos()
            (self.model(x) - x.sin()).square().mean().backward()
            self.optimizer.step()
            self.optimizer.zero_grad()
            self.scheduler.step()
            taken.append(step)
        return taken

    def finish(self) -> list[int]:
        taken = self.train(STEPS)
        self.optimizer.finish()
        return taken

    def weights(self) -> list[float]:
        return [value for each in self.model.parameters() for value in each.flatten().tolist()]


def loops(rank: int, commit: str, server: str | None) -> None:
    import torch

    torch.distributed.init_process_group("gloo", init_method=Path("store").absolute().as_uri(), rank=rank, world_size=2)
    loop = Loop(compression="top_k")
    loop.train(SAVED_STEP)
    weights = {"saved": loop.weights()}
    torch.save([loop.optimizer.state_dict(), loop.scheduler.state_dict()], f"state-{rank}.pt")
    if commit in (FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH):
        loop.optimizer.save("saved", loop.scheduler)
        loop.optimizer.save(os.environ["BUCKET"], loop.scheduler)
        with loop.optimizer.averaged():
            weights["average"] = loop.weights()
    loop.finish()
    weights["end"] = loop.weights()
    for name, place in {"folder": "finished", "server": server}.items():
        if place is not None:
            loop = Loop(elastic=place)
            loop.finish()
            weights[name] = loop.weights()
    torch.save(weights, f"weights-{rank}.pt")


def run_loops(commit: str, server: str | None = None) -> None:
    context = multiprocessing.get_context("forkserver")
    processes = [context.Process(target=loops, args=[rank, commit, server], daemon=True) for rank in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert not any(process.exitcode for process in processes)


def main(commit: str) -> None:
    tree = Path(os.environ["PYTHONPATH"].split(":")[0])
    command = import_module("runner.main" if commit == FIRST else "distsgd.runner.main")
    assert Path(str(command.__file__)).is_relative_to(tree)
    for name, line in RUNS[commit].items():
        said(command.main, *line, f"results_dir={name}")
    if commit in (SEVENTH, EIGHTH):
        searches.record()
    if commit == EIGHTH:
        stopped_stacks.record()
    if commit == THIRD:
        run_loops(commit)
    if commit in (FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH):
        from distsgd.core.meeting.server import Server
        from distsgd.core.network.sockets import Address

        with closing(Server(Address("127.0.0.1", 0), Path("served").absolute())) as server:
            run_loops(commit, f"tcp://127.0.0.1:{server.port}")


if __name__ == "__main__":
    main(sys.argv[1])
