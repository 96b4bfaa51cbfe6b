"""A user's script with sparseloco's defaults. It leaves its files in the current folder."""

import multiprocessing
import sys

import torch
import torch.distributed as dist
from torch import nn

from distsgd import DistributedOptimizer

SAVED_STEPS, STEPS = (16, 19), 43  # at the end of a round, and within one
RUN = (
    *("algorithm=sparseloco", "launcher=local", "device=cpu", "nodes=2", "model.hidden=[4]", "batch_size=32"),
    *("epochs=1", "checkpoint_every=19"),
)


class Loop:
    def __init__(self, **settings):
        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Linear(16, 32), nn.Tanh(), nn.Linear(32, 16))
        inner = torch.optim.AdamW(self.model.parameters(), lr=0.01)
        self.optimizer = DistributedOptimizer(inner, self.model, "sparseloco", **settings)

    def train(self, until):
        for step in self.optimizer.steps(until):
            x = (torch.arange(128.0).view(8, 16) * (1 + 2 * step + self.optimizer.rank)).cos()
            (self.model(x) - x.sin()).square().mean().backward()
            self.optimizer.step()
            self.optimizer.zero_grad()

    def finish(self):
        self.train(STEPS)
        self.optimizer.finish()
        return nn.utils.parameters_to_vector(self.model.parameters()).tolist()


def worker(rank, store):
    dist.init_process_group("gloo", f"file://{store}", rank=rank, world_size=2)
    loop = Loop()
    for step in SAVED_STEPS:
        loop.train(step)
        loop.optimizer.save(f"saved-{step}")
    torch.save({"plain": loop.finish(), "elastic": Loop(elastic="finished").finish()}, f"weights-{rank}.pt")
    dist.barrier()


if __name__ == "__main__":
    workers = [multiprocessing.Process(target=worker, args=(rank, sys.argv[1])) for rank in range(2)]
    for each in workers:
        each.start()
    for each in workers:
        each.join()
    sys.exit(any(each.exitcode for each in workers))
