"""Count the memory of a worker in each phase of its life, in multiples of the float32 model.

Every process of a gloo group calls these functions. The model has 17 MB in 32 equal layers, and hardly any activations.
"""

import gc
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from distsgd import DistributedOptimizer
from memory.live_bytes import counting

sys.path.append(str(Path(__file__).parents[2] / "tests"))
from small_pieces import small_pieces  # type: ignore[import-not-found]

WIDTHS = [400, 325] * 16 + [400]  # layers and messages nearly fill their pages, so the count hardly rounds up
MODEL_BYTES = 4 * 32 * 400 * 325
SHRINK = 1 / 15  # gives pieces of about 1/64 of the model, as a large model has on a GPU
Make = Callable[[nn.Module], torch.optim.Optimizer]


def network() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(*(nn.Linear(a, b, bias=False) for a, b in pairwise(WIDTHS)))


def adamw(model: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.AdamW(model.parameters(), fused=True)


def plain_sgd(model: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), lr=0.01, fused=True)


@contextmanager
def phases() -> Iterator[tuple[dict[str, float], Callable[[str], None]]]:
    """Yield the peak of each phase by its name, and a function that ends a phase."""
    peaks: dict[str, float] = {}

    def end(name: str) -> None:
        peaks[name] = count.peak / MODEL_BYTES
        count.reset_peak()

    gc.disable()  # so that garbage in cycles always counts
    try:
        with small_pieces(SHRINK), counting() as count, warnings.catch_warnings(action="ignore"):
            yield peaks, end
    finally:
        gc.enable()


def short_life(folder: Path, make: Make, settings: dict[str, Any], steps: int) -> tuple[float, float]:
    """Train with `DistributedOptimizer(**settings)` and finish. Return the peak, and what was sent per step."""
    with phases() as (peaks, end):
        model, optimizer = _started(folder / "team", make, settings, is_filled=True)
        _train(model, optimizer, steps)
        sent = optimizer.stats()["bytes_sent"]
        optimizer.finish()
        end("training")
    return peaks["training"], sent / steps / MODEL_BYTES


def whole_life(folder: Path, make: Make, settings: dict[str, Any]) -> dict[str, float]:
    """Train, save, average, finish, and resume in both ways. Return the peak of each phase."""
    steps = settings.get("period", 0) + 3  # into the second period
    file = folder / f"rank{dist.get_rank()}.pt"
    with phases() as (peaks, end):
        model, optimizer = _started(folder / "team", make, settings, is_filled=True)
        _train(model, optimizer, 0)
        end("start")
        _train(model, optimizer, steps)
        end("steps")
        torch.save(optimizer.state_dict(), file)
        end("state_dict")
        with optimizer.averaged():
            pass
        end("averaged")
        optimizer.save(folder / "checkpoint")
        end("save")
        if not settings.get("elastic"):
            assert optimizer.load(folder / "checkpoint")
            end("going back")
        optimizer.finish()
        end("finish")
        for way in ("load_state_dict", "load"):
            del model, optimizer
            gc.collect()
            end("end")
            model, optimizer = _started(folder / way, make, settings, is_filled=False)
            if way == "load":
                assert optimizer.load(folder / "checkpoint")
            else:
                optimizer.load_state_dict(torch.load(file))
            end(way)
            _train(model, optimizer, steps + 2)
            optimizer.finish()
            end(f"steps after {way}")
    return peaks


def _started(team: Path, make: Make, settings: dict[str, Any], is_filled: bool) -> tuple[nn.Module, Any]:
    inner = make(model := network())
    if is_filled:
        _step(model, inner, seed=0)  # the same on all workers, as after a checkpoint
    elastic: dict[str, Any] = {"elastic": team} if settings.get("elastic") else {}
    return model, DistributedOptimizer(inner, model, **settings | elastic, timeout_s=60)


def _train(model: nn.Module, optimizer: DistributedOptimizer, total: int) -> None:
    for step in optimizer.steps(total):
        _step(model, optimizer, seed=100 * step + dist.get_rank())


def _step(model: nn.Module, optimizer: Any, seed: int) -> None:
    x = torch.randn(2, WIDTHS[0], generator=torch.Generator().manual_seed(seed))
    loss = (model(x) - x).square().mean()
    loss.backward()
    optimizer.step(**{"loss": loss} if isinstance(optimizer, DistributedOptimizer) else {})
    optimizer.zero_grad()
