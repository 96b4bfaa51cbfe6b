"""The data and the model of the scripts in this folder. The frameworks' scripts need not know of distsgd."""

import gc
import json
import os
import random
import sys
import time
from pathlib import Path

import torch
from torch import nn

OPTIONS = json.loads(sys.argv[1]) if len(sys.argv) > 1 else {}
LOADERS = {"num_workers": 1, "multiprocessing_context": "fork"} if OPTIONS.get("loaders") else {}
SAMPLES, BATCH = OPTIONS.get("samples", 96), 4
DATED = f"run-{time.time_ns()}" if OPTIONS.get("has_dated_folder") else ""


class Data(torch.utils.data.Dataset):
    def __init__(self, count=SAMPLES, first=OPTIONS.get("first", 0)):  # noqa: B008
        self.numbers = range(first, first + count)

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, place):
        x = torch.randn(8, generator=torch.Generator().manual_seed(number := self.numbers[place]))
        return {"number": number, "x": x, "labels": x.sin()}


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (Data()[place] for place in range(SAMPLES))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        random.seed(0)
        self.frozen = nn.Linear(8, 8).requires_grad_(False)
        self.layers = nn.Sequential(nn.Linear(8, 32), nn.Tanh(), nn.Linear(32, 8))

    def forward(self, number, x, labels):
        if self.training:
            with Path("batches").open("a") as file:
                file.write(json.dumps(number.tolist()) + "\n")
            with Path("noise.log").open("a") as file:
                print(torch.rand(2).tolist(), random.random(), file=file)
            time.sleep(0.25 * Path("../slow").exists())
        return {"loss": (self.layers(x + self.frozen(x)) - labels).square().mean()}


class MovingAverage:
    """Like that of diffusers: its decay depends on the number of its updates."""

    def __init__(self, model):
        self.shadow = [each.detach().clone() for each in model.parameters()] if OPTIONS.get("averages") else []
        self.updates = 0

    def update(self, model):
        self.updates += 1
        for mean, each in zip(self.shadow, model.parameters(), strict=False):
            mean.lerp_(each.detach(), 1 / self.updates)

    def state_dict(self):
        return dict(vars(self))

    def load_state_dict(self, state):
        vars(self).update(state)


def whole_weights(model):
    return {key: getattr(each, "full_tensor", each.clone)() for key, each in model.state_dict().items()}


def save_result(model, **more):
    weights = whole_weights(model)
    if os.environ.get("RANK", "0") == "0":
        for each in gc.get_objects() if OPTIONS.get("counts_bytes") else ():
            if type(each).__name__ == "DistributedOptimizer":
                more["gradients_per_step"] = each.stats()["bytes_sent"] / each.stats()["allreduce_bytes"]
        torch.save({"weights": weights, **more}, "result.pt")
