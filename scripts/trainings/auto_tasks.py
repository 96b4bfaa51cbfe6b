"""The training scripts of benchmark_auto.py. Their models differ from those in study_intervals.py."""

import copy
import gzip
import math
import time
from collections.abc import Callable
from contextlib import nullcontext
from functools import cache, partial
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from safetensors.torch import load_file
from torch import Tensor, nn
from torchvision.models import resnet18

from distsgd import DistributedOptimizer
from distsgd.models.transformer import gpt

Samples = tuple[Tensor, Tensor]
Way = dict[str, Any]  # arguments of DistributedOptimizer, or {"method": DDP, "period": gradients to accumulate}
DDP = "DDP"


@cache
def dictionary() -> Samples:
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        rows = torch.frombuffer(bytearray(file.read(33 * 100_000)), dtype=torch.uint8).view(-1, 33).long()
    rows = rows[torch.randperm(len(rows), generator=torch.Generator())]
    return rows[:, :-1], rows[:, 1:]


@cache
def clothes() -> Samples:
    def read(name: str, header: int) -> Tensor:
        with gzip.open(f"/usr/share/datasets/fashion-mnist/train-{name}-ubyte.gz") as file:
            return torch.frombuffer(bytearray(file.read()), dtype=torch.uint8)[header:]

    return read("images-idx3", 16).view(-1, 1, 28, 28), read("labels-idx1", 8).long()


def convolutional() -> nn.Module:
    layers = nn.Conv2d(1, 16, 4, 2), nn.ReLU(), nn.Conv2d(16, 32, 3, 2), nn.ReLU(), nn.Flatten()
    return nn.Sequential(*layers, nn.Linear(32 * 6 * 6, 384), nn.ReLU(), nn.Linear(384, 10))


@cache
def _two_stages() -> nn.Module:
    from huggingface_hub import hf_hub_download  # the other tasks run without it

    with torch.device("meta"):
        whole = resnet18()
    whole.load_state_dict(load_file(hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors")), assign=True)
    whole.conv1.weight = nn.Parameter(whole.conv1.weight.sum(1, keepdim=True))  # for grey images
    return nn.Sequential(whole.conv1, whole.bn1, whole.relu, whole.maxpool, whole.layer1, whole.layer2)


def pretrained() -> nn.Module:
    head = nn.Linear(128 * 4 * 4, 10)
    return nn.Sequential(copy.deepcopy(_two_stages()), nn.Flatten(), head)


class Task(NamedTuple):
    model: Callable[[], nn.Module]
    data: Callable[[], Samples]
    optimizer: Callable[..., torch.optim.Optimizer]
    batch: int
    held_out: int
    steps: int
    gradient_s: float  # a timed run sleeps for the rest of it, as if a GPU were computing


ADAMW = partial(torch.optim.AdamW, betas=(0.9, 0.95), fused=True)
SGD = partial(torch.optim.SGD, lr=0.03, momentum=0.9, fused=True)
TASKS = {
    "text": Task(partial(gpt, [32], 256, layers=2, width=96), dictionary, partial(ADAMW, lr=2e-3), 4, 512, 400, 0.06),
    "images": Task(convolutional, clothes, SGD, 16, 4000, 800, 0.03),
    "fine-tuning": Task(pretrained, clothes, partial(ADAMW, lr=5e-4), 8, 1500, 200, 0.1),
    "large": Task(partial(gpt, [32], 256, layers=4, width=512), dictionary, ADAMW, 1, 4, 20_000, 0.5),
}


class Run(NamedTuple):
    loss: float
    times: list[float]  # from before the optimizer was wrapped, to the end of each step
    choice: Way | None
    stats: dict[str, float]


def train(name: str, way: Way, steps: int, seed: int, is_timed: bool = False) -> Run:
    """Train with a warm-up and a cosine schedule. `steps` counts gradients."""
    task, parts = TASKS[name], way["period"] if way["method"] == DDP else 1
    (x, y), stream = task.data(), torch.Generator().manual_seed(100 * seed + dist.get_rank())
    torch.manual_seed(seed)
    model: Any = task.model()
    optimizer: Any = task.optimizer(model.parameters())

    def loss_on(rows: Tensor) -> Tensor:
        scores = model(x[rows] / 90 - 0.8 if x.dtype == torch.uint8 else x[rows])
        return nn.functional.cross_entropy(scores.flatten(0, -2), y[rows].flatten())

    def sleep_until(share: float) -> None:
        time.sleep(max(0.0, begun_s + is_timed * share * task.gradient_s - time.perf_counter()))

    next(model.parameters()).register_hook(lambda _: sleep_until(1))  # at the end of the backward pass
    dist.barrier()
    start_s, times, lr = time.perf_counter(), [], optimizer.defaults["lr"]
    if way["method"] == DDP:
        model = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
    else:
        optimizer = DistributedOptimizer(optimizer, model, **way)
    for step in range(1, steps + 1):
        begun_s = time.perf_counter()
        with model.no_sync() if step % parts else nullcontext():
            loss = loss_on(torch.randint(task.held_out, len(x), [task.batch], generator=stream)) / parts
            sleep_until(0.5)
            torch.autograd.backward(loss)
        if step % parts == 0:
            optimizer.param_groups[0]["lr"] = lr * min(1, 8 * step / steps) * math.cos(step / steps * math.pi / 2) ** 2
            optimizer.step()
            optimizer.zero_grad()
        times.append(time.perf_counter() - start_s)
    choice, stats = None, {}
    if way["method"] == DDP:
        model = model.module
    else:
        optimizer.finish()
        choice, stats = optimizer.choice, optimizer.stats()
    model.eval()
    with torch.no_grad():
        pieces = () if dist.get_rank() or is_timed else torch.arange(task.held_out).chunk(4)
        held_out = sum(float(loss_on(rows)) for rows in pieces) / 4
    return Run(held_out if math.isfinite(held_out) else math.inf, times, choice, stats)
