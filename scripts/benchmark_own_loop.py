"""Compare `DistributedOptimizer` with hand-written loops that communicate the same.

    python scripts/benchmark_own_loop.py [--model lenet resnet18 gpt] [--method allreduce diloco ...] [--seconds 30]

Two gloo processes hold both loops. The loops take turns of a few steps, in changing order, so both see the same machine
load. Each pair of turns gives one ratio. The script also checks that both loops compute the same weights.
The exception is sparseloco: it runs beside the hand-written DiLoCo, so its ratio includes the compression.

With --checks, the other loop is DistributedOptimizer without its checks for changed parameters, NaN and drift.
"""

import argparse
import statistics
import time
from collections.abc import Callable
from typing import Any, cast

import torch
import torch.distributed as dist
from gloo_processes import run_in_group
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from distsgd import DistributedOptimizer, models
from distsgd.core.real.worker import OWN_BUFFERS
from distsgd.runner.losses import cross_entropy

PERIOD = 8  # DiLoCo's default
IN_ROUNDS = "diloco", "sparseloco"
MODELS = {  # the builder, a sample's shape, the classes and the batch size
    "lenet": ("lenet", (1, 28, 28), 10, 32),
    "resnet18": ("resnet18_cifar", (3, 32, 32), 10, 16),
    "gpt": ("gpt", (128,), 256, 4),
}


def flattened(model: nn.Module) -> Tensor:
    """Make the parameters views of one vector, so that the hand-written loops copy nothing."""
    x = parameters_to_vector(model.parameters()).detach()
    vector_to_parameters(x, model.parameters())
    return x


def bare_diloco(model: nn.Module) -> Callable[[int], None]:
    x = flattened(model)
    anchor, momentum = x.clone(), torch.zeros_like(x)

    def communicate(step: int) -> None:
        if step % PERIOD == 0:
            dist.all_reduce(x)
            delta = torch.sub(anchor, x, alpha=0.5, out=x)
            torch.add(delta, momentum, alpha=0.9, out=momentum)
            x.copy_(anchor.sub_(delta.add_(momentum, alpha=0.9), alpha=0.7))

    return communicate


def bare_sgp(model: nn.Module) -> Callable[[int], None]:
    own, peer = [flattened(model), torch.ones(1, dtype=torch.float64)], 1 - dist.get_rank()  # with the push-sum weight
    theirs = [*map(torch.empty_like, own)]

    def communicate(step: int) -> None:
        operations = [dist.P2POp(dist.irecv, part, peer, tag=tag) for tag, part in enumerate(theirs)]
        operations += [dist.P2POp(dist.isend, part.mul_(0.5), peer, tag=tag) for tag, part in enumerate(own)]
        for work in dist.batch_isend_irecv(operations):
            work.wait()
        for part, received in zip(own, theirs, strict=True):
            part.add_(received)

    return communicate


class Loop:
    def __init__(self, name: str, method: str, is_ours: bool) -> None:
        builder, shape, classes, batch = MODELS[name]
        torch.manual_seed(0)
        self.model: nn.Module = getattr(models, builder)(shape, classes)
        torch.manual_seed(dist.get_rank())
        self.inputs = torch.randint(classes, (batch, *shape)) if name == "gpt" else torch.randn(batch, *shape)
        self.labels = torch.randint(classes, self.inputs.shape if name == "gpt" else (batch,))
        self.optimizer: torch.optim.Optimizer = torch.optim.AdamW(self.model.parameters(), lr=1e-6, fused=True)
        self.communicate: Callable[[int], None] = lambda _: None
        if is_ours:
            settings: dict[str, Any] = {"period": PERIOD} if method in IN_ROUNDS else {}
            self.optimizer = DistributedOptimizer(self.optimizer, self.model, method, **settings)
        elif method == "allreduce":
            self.model = DistributedDataParallel(self.model, gradient_as_bucket_view=True, **OWN_BUFFERS)
        else:
            self.communicate = (bare_diloco if method in IN_ROUNDS else bare_sgp)(self.model)

    def switch_off_checks(self) -> None:
        steps = cast("Any", self.optimizer)._participant._steps
        steps._audit = None
        steps.roster.check = steps.stepper.worker.nans.look = steps.stepper._look_for_nans = lambda *_: None
        steps.stepper._hooks[-1].remove()

    def seconds(self, steps: int) -> float:
        dist.barrier()
        start = time.perf_counter()
        for step in range(1, steps + 1):
            cross_entropy(self.model(self.inputs), self.labels).backward()
            self.optimizer.step()
            self.communicate(step)
            self.optimizer.zero_grad()
        slowest = torch.tensor(time.perf_counter() - start)
        dist.all_reduce(slowest, dist.ReduceOp.MAX)
        return float(slowest)


def measure(name: str, method: str, seconds: float, checks: bool = False) -> list[tuple[float, float]]:
    """Return our time per step and the other loop's, for each pair of turns."""
    loops = Loop(name, method, is_ours=True), Loop(name, method, is_ours=checks)
    if checks:
        loops[1].switch_off_checks()
    steps = PERIOD if method in IN_ROUNDS or name == "lenet" else 2
    for loop in loops:
        loop.seconds(PERIOD)
    pairs: list[tuple[float, float]] = []
    while steps * sum(map(sum, pairs)) < seconds or len(pairs) < 10:
        times = {loop: loop.seconds(steps) / steps for loop in loops[:: (-1) ** len(pairs)]}
        pairs.append((times[loops[0]], times[loops[1]]))
    assert method == "sparseloco" or torch.equal(*(parameters_to_vector(loop.model.parameters()) for loop in loops))
    return pairs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    methods = ["allreduce", "diloco", "sgp", "sparseloco"]
    parser.add_argument("--model", nargs="+", choices=MODELS, default=[*MODELS])
    parser.add_argument("--method", nargs="+", choices=methods, default=methods)
    parser.add_argument("--seconds", type=float, default=30, help="for each model and method")
    parser.add_argument("--checks", action="store_true", help="measure what the checks cost")
    arguments = parser.parse_args()
    for name in arguments.model:
        for method in arguments.method:
            pairs = run_in_group(measure, 2, name, method, arguments.seconds, arguments.checks)[0]
            low, median, high = statistics.quantiles(ours / theirs for ours, theirs in pairs)
            step_ms = 1e3 * statistics.median(theirs for _, theirs in pairs)
            print(
                f"{name:9} {method:10} median ratio {median:.3f} (quartiles {low:.3f} to {high:.3f}, "
                f"{len(pairs)} pairs; a step of the other loop takes {step_ms:.1f} ms)",
                flush=True,
            )


if __name__ == "__main__":
    main()
