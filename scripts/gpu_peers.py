"""The works of `benchmark_gpu_simulator.py`, as a plain PyTorch loop and as JAX by hand train them.

    python scripts/gpu_peers.py WORK loop|JAX

Both train until they are killed, and note their steps in rank-0.jsonl. They have less to do than the simulator: their
batches are ready on the GPU, and they have no clock, records or weight decay. JAX also keeps no running statistics.
"""

import copy
import operator
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

MOMENTUM = 0.9
DEVICE = "cuda" if torch.cuda.device_count() else "cpu"


class Work(NamedTuple):
    """Gossip on a ring with momentum or, with a `period`, FedAvg with plain SGD."""

    model: str
    workers: int
    batch: int
    lr: float
    period: int = 0

    @property
    def is_text(self) -> bool:
        return self.model.startswith("gpt")


WORKS = {
    "16 ResNet-20s, gossip": Work("resnet20", 16, 32, 0.1),
    "32 ResNet-18s, gossip": Work("resnet18_cifar", 32, 64, 0.05),
    "pfl's CNN, FedAvg, 50 of 1,000": Work("gpu_peers:pfl_cnn", 50, 10, 0.1, period=5),
    "8 GPTs, gossip": Work("gpt_10m", 8, 8, 0.01),
    "held out: 8 VGG-19s, gossip": Work("vgg19_cifar", 8, 64, 0.01),
    "held out: 16 MobileNets, gossip": Work("mobilenet_cifar", 16, 32, 0.01),
    "held out: MLP, FedAvg, 100 of 1,000": Work("gpu_peers:two_layers", 100, 10, 0.01, period=5),
}
Step = Callable[[], Any]  # takes a step, or a round of them, and returns a loss that is still on the GPU


def pfl_cnn() -> nn.Module:
    """The network of pfl-research's CIFAR-10 benchmark."""
    features = nn.Conv2d(3, 32, 3), nn.ReLU(), nn.Conv2d(32, 64, 3), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.25)
    return nn.Sequential(*features, nn.Flatten(), nn.Linear(12544, 128), nn.ReLU(), nn.Dropout(0.5), nn.Linear(128, 10))


def two_layers() -> nn.Module:
    hidden = nn.Linear(3072, 200), nn.ReLU(), nn.Linear(200, 200), nn.ReLU()
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(200, 10))


def model_of(work: Work) -> nn.Module:
    from distsgd import models

    if work.is_text:
        return models.gpt((256,), 256, layers=6, heads=6, width=384)
    own = work.model.partition(":")[2]
    model: nn.Module = globals()[own]() if own else getattr(models, work.model)((3, 32, 32), 10)
    return model


def batches_of(work: Work) -> tuple[Tensor, Tensor]:
    size = work.period or 1, work.workers, work.batch
    if work.is_text:
        return torch.randint(256, (*size, 256)), torch.randint(256, (*size, 256))
    return torch.randn(*size, 3, 32, 32), torch.randint(10, size)


def by_loop(work: Work) -> Step:
    """Give each worker a model and an optimizer, and train them in turn, as the papers' own code does."""
    torch.set_float32_matmul_precision("high")
    torch.backends.cudnn.benchmark = True
    first = model_of(work).to(DEVICE)
    xs = nn.utils.parameters_to_vector(first.parameters()).detach().repeat(work.workers, 1)
    models = [copy.deepcopy(first) for _ in xs]
    for x, model in zip(xs, models, strict=True):
        nn.utils.vector_to_parameters(x, model.parameters())
    optimizers = [torch.optim.SGD(each.parameters(), work.lr, 0 if work.period else MOMENTUM) for each in models]
    inputs, targets = (each.to(DEVICE) for each in batches_of(work))

    def step() -> Tensor:
        for own_inputs, own_targets in zip(inputs, targets, strict=True):
            for model, optimizer, x, y in zip(models, optimizers, own_inputs, own_targets, strict=True):
                optimizer.zero_grad()
                (loss := nn.functional.cross_entropy(model(x).flatten(0, -2), y.flatten())).backward()
                optimizer.step()
        xs.copy_(xs.mean(0) if work.period else (xs + xs.roll(1, 0) + xs.roll(-1, 0)) / 3)
        return loss.detach()

    return step


def by_jax(work: Work) -> Step:
    """Translate the module's layers, and compile a whole round of all workers with `vmap` and `jit`, in bfloat16."""
    os.environ["XLA_PYTHON_CLIENT_PREALLOCATE"] = "false"
    import jax
    import jax.numpy as jnp

    class Tracer(torch.fx.Tracer):
        def is_leaf_module(self, module: nn.Module, name: str) -> bool:
            return not [*module.children()]

    model, short = model_of(work), jnp.bfloat16
    first, *nodes = Tracer().trace(model).nodes

    def layer(module: Any, h: Any, weight: Any, bias: Any, key: Any) -> Any:
        match type(module).__name__:
            case "Conv2d":
                sizes = module.stride, [(each, each) for each in module.padding]
                options = {"dimension_numbers": ("NHWC", "OIHW", "NHWC"), "feature_group_count": module.groups}
                h = jax.lax.conv_general_dilated(h, weight.astype(short), *sizes, **options)
            case "Linear":
                h = h @ weight.astype(short).T
            case "BatchNorm2d":
                h = h.astype(jnp.float32)
                mean, square = h.mean((0, 1, 2)), jnp.square(h).mean((0, 1, 2))
                return ((h - mean) * jax.lax.rsqrt(square - mean**2 + module.eps) * weight + bias).astype(short)
            case "ReLU":
                h = jax.nn.relu(h)
            case "MaxPool2d":
                h = h.reshape(len(h), h.shape[1] // 2, 2, -1, 2, h.shape[3]).max((2, 4))
            case "AdaptiveAvgPool2d":
                h = h.mean((1, 2), keepdims=True)
            case "Flatten":
                h = h.reshape(len(h), -1)
            case "Dropout":
                h = h * jax.random.bernoulli(key, 1 - module.p, h.shape) / (1 - module.p)
            case "_ShortcutA":
                h = jnp.pad(h[:, ::2, ::2], [(0, 0)] * 3 + [(0, h.shape[3])])
            case other:
                assert other == "Identity", other
        return h if bias is None else h + bias.astype(short)

    def loss(x: Any, inputs: Any, targets: Any, key: Any) -> Any:
        values = {first: inputs.astype(short)}
        for number, node in enumerate(nodes):
            h = values[node.args[0]]
            if node.op == "call_module":
                weight, bias = x.get(f"{node.target}.weight"), x.get(f"{node.target}.bias")
                h = layer(model.get_submodule(node.target), h, weight, bias, jax.random.fold_in(key, number))
            elif node.op == "call_function":
                h = h + values[node.args[1]] if node.target in (operator.add, operator.iadd) else h.reshape(len(h), -1)
            values[node] = h
        return -jnp.take_along_axis(jax.nn.log_softmax(h.astype(jnp.float32)), targets[:, None], 1).mean()

    def mixed(x: Any) -> Any:
        return jnp.broadcast_to(x.mean(0), x.shape) if work.period else (x + jnp.roll(x, 1, 0) + jnp.roll(x, -1, 0)) / 3

    def one_round(xs: Any, momenta: Any, key: Any, inputs: Any, targets: Any) -> Any:
        for batch in zip(inputs, targets, strict=True):
            keys = jax.random.split(key, work.workers + 1)
            key, (losses, gs) = keys[0], jax.vmap(jax.value_and_grad(loss))(xs, *batch, keys[1:])
            if not work.period:
                gs = momenta = jax.tree.map(lambda m, g: MOMENTUM * m + g, momenta, gs)
            xs = jax.tree.map(lambda x, g: x - work.lr * g, xs, gs)
        return jax.tree.map(mixed, xs), momenta, key, losses[0]

    xs = {name: jnp.stack([each.detach().numpy()] * work.workers) for name, each in model.named_parameters()}
    state = [xs, None if work.period else jax.tree.map(jnp.zeros_like, xs), jax.random.key(0)]
    inputs, targets = batches_of(work)
    batches = jnp.asarray(inputs.movedim(3, -1).numpy()), jnp.asarray(targets.numpy())
    compiled = jax.jit(one_round, donate_argnums=(0, 1))

    def step() -> Any:
        *state[:], loss = compiled(*state, *batches)
        return loss

    return step


def main() -> None:
    work = WORKS[sys.argv[1]]
    step, rounds = {"loop": by_loop, "JAX": by_jax}[sys.argv[2]](work), 1
    done = 0
    float(step())
    with Path("rank-0.jsonl").open("w", buffering=1) as rows:
        while True:
            began_s = time.perf_counter()
            float([step() for _ in range(rounds)][-1])
            done += rounds * (work.period or 1)
            rows.write(f'{{"step": {done}, "rounds": {rounds}}}\n')
            rounds = max(1, round(0.2 * rounds / (time.perf_counter() - began_s)))


if __name__ == "__main__":
    main()
