"""Two elastic workers in a loop, one of which fails and returns in each way."""

import gc
import os
import time
from itertools import pairwise

import torch
import torch.distributed as dist
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import timing
from distsgd.own_loop.script.flat_model import local

CPU = torch.device("cpu")
WIDTHS = [256, 254] * 8 + [256]  # each layer nearly fills its pages, and FSDP2 pads none
MODEL_BYTES = 4 * 16 * 256 * 254
METHODS = {  # settings, and the most model sizes with AdamW
    "allreduce": ({}, 5.3),
    "local_sgd": ({"period": 2}, 5.3),
    "diloco": ({"period": 2}, 7.3),
    "streaming_diloco": ({"period": 4, "fragments": 4, "overlap": 0}, 7.5),
    "sgp": ({}, 7.3),
}


FAILURES = ("excluded", "restarted", "restarted with a checkpoint")


def meet_quickly():
    os.environ["GLOO_SOCKET_IFNAME"], timing.LONGEST_BEAT_S, timing.SHORTEST_DEATH_S = "lo", 0.02, 0.1


def until(holds):
    deadline_s = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


def wait_for_newcomer(members):
    until(lambda: members.local.rank or members.waiting())


def wait_for_all(folder, rank):
    """A barrier for both workers, which share no process group."""
    folder.mkdir(exist_ok=True)
    (folder / f"{rank}-{dist.get_rank()}").touch()
    until(lambda: len([*folder.iterdir()]) == 2 * dist.get_world_size())


class Loop:
    """One start of a script."""

    def __init__(self, folder, checkpoint=None, *, method, rank, is_sharded=False, device=CPU):
        torch.manual_seed(rank)
        self.model = nn.Sequential(*(nn.Linear(*shape, bias=False) for shape in pairwise(WIDTHS))).to(device)
        self.inputs = torch.randn(1, WIDTHS[0]).to(device)
        group = dist.group.WORLD if dist.get_world_size() > 1 else None
        if is_sharded:
            from torch.distributed.fsdp import fully_shard

            group = dist.device_mesh.DeviceMesh.from_group(group, "cpu")
            for module in (*self.model, self.model):
                fully_shard(module, mesh=group)
        place = {"elastic": folder, "rank": rank, "workers": 2, "worker": group}
        inner = torch.optim.AdamW(self.model.parameters(), fused=True)
        settings = METHODS[method][0] | {"offload": device != CPU, "timeout_s": 60}
        self.optimizer = DistributedOptimizer(inner, self.model, method, **settings, **place)
        if checkpoint:
            self.optimizer.load_state_dict(torch.load(checkpoint, "cpu"))

    @property
    def members(self):
        return self.optimizer._participant._loop.transport.membership

    def train(self, total):
        """Return the first step. The gradients stay between steps, which is the worse case."""
        steps = []
        for step in self.optimizer.steps(total):
            steps.append(step)
            self.optimizer.zero_grad()
            self.model(self.inputs).sum().backward()
            self.optimizer.step()
        return steps[0]


def life(folder, failures=FAILURES, end=lambda phase: None, **settings):
    """Let the second of two workers fail in each way. Then both resume from checkpoints of different steps."""
    fails, file, total = settings["rank"] == 1, folder / f"{settings['rank']}-{dist.get_rank()}.pt", 4
    loop = Loop(folder / "first", **settings)
    loop.train(total)
    torch.save(loop.optimizer.state_dict(), file)
    end("start")
    for failure in failures:
        wait_for_all(folder / failure, settings["rank"])  # or the first may have to end its last mean alone
        if not fails:
            wait_for_newcomer(loop.members)
        elif failure == "excluded":
            loop.members.close()
        else:
            loop.optimizer._participant._stepper.close()
            del loop
            gc.collect()
            loop = Loop(folder / "first", "checkpoint" in failure and file, **settings)
        assert loop.train(total + 4) >= total
        total += 4
        end(failure)
    if fails:
        torch.save(loop.optimizer.state_dict(), file)
    loop.optimizer.finish()
    end("finish")
    del loop
    gc.collect()
    loop = Loop(folder / "second", file, **settings)
    assert loop.train(total + 1) == total
    end("common start")
    loop.optimizer.finish()
    return torch.cat([local(each).cpu().flatten() for each in loop.model.parameters()])
