"""A GPU compresses for all stacked workers with the kernels of one, and the host never waits for it."""

import pytest
import stand_in
import torch
from harness import configure
from runs import CPU, GPU

from distsgd.algorithms.worker import Layer
from distsgd.runner.simulator.stacked.compression import Compressor

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
LENGTH = 300 * 256
LAYERS = [Layer("weight", (299, 256), slice(0, 299 * 256)), Layer("bias", (256,), slice(299 * 256, LENGTH))]
ENCODINGS = "top_k", "sign", "random_k", "int8", "int4", "rotated", "bfloat16"


def third_step(config, device):
    """Return its result and its counts."""
    compressor, n, stream = Compressor(config, LAYERS), config.workers, torch.Generator().manual_seed(0)
    for step in range(3):
        x = torch.randn(n, LENGTH, generator=stream).to(device)
        before = stand_in.counts()
        is_gossip = config.algorithm["_target_"].endswith("Choco")
        result = compressor.rounded(x, step) if is_gossip else compressor.mean(x, n, 0.0, "", step)
        done = stand_in.counts() - before
    return result.cpu(), done


def launches(machine, config):
    (result, done), (expected, _) = third_step(config, GPU), third_step(config, CPU)
    assert not done["syncs"]
    assert (result - expected).norm() < 0.01 * expected.norm()  # another order of a sum may round a few values apart
    return done["launches"]


@pytest.mark.parametrize(
    ("line", "for_each"),
    [
        *((f"{method} compression={name}", 0) for method in ("choco", "local_sgd") for name in ENCODINGS),
        ("allreduce compression=power_sgd", 0),
        ("step_ahead", 0),
        ("sparseloco", 3),  # it adds the messages one after the other, so that all GPUs round alike
    ],
)
def test_the_kernels_do_not_grow_with_the_workers(machines, line, for_each):
    lines = (f"launcher=simulated gpus_per_node=1 batch_size=2 nodes={n} algorithm={line}" for n in (3, 6))
    few, many = (machines.run(launches, ["cuda"], configure(*each.split()))[0] for each in lines)
    assert many - few == 3 * for_each
