"""`offload` keeps a method's state in pinned host memory, and changes no result. The stand-in shows both."""

import gc
import io
import warnings
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
import yaml
from handovers import MODEL_BYTES, life, meet_quickly
from harness import configure
from offloading import OFFLOADING
from runs import CPU, GPU, counts_from_now
from small_pieces import small_pieces
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.real.store import default_store
from distsgd.core.serialization import instances_in
from distsgd.runner.training import components
from distsgd.runner.training.evaluation import Evaluator
from distsgd.runner.training.train import train

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
DATA = "dataset=synthetic dataset.shape=[1,4,4] dataset.train_samples=32 dataset.test_samples=4"
TASK = f"{DATA} launcher=local device=cpu nodes=2 batch_size=2 optimizer=adamw steps=7 checkpoint_every=4"


def on_two_gpus(machines, function, *arguments):
    return machines.run(function, ["cuda"] * 2, *arguments, backend="gloo")


def real(typed):
    return configure(*TASK.split(), *typed.split())


def trained(config, folder, device):
    """Train, or resume. Return the last x, and the stand-in's counts before the last evaluation."""
    results, counts = [], counts_from_now()

    def evaluate(_, x, *rest):
        results[:] = x.cpu().clone(), counts()
        return original(_, x, *rest)

    original = Evaluator.evaluate
    Path(folder).mkdir(exist_ok=True)
    with mock.patch.object(Evaluator, "evaluate", evaluate):
        train(config, Path(folder), device)
    default_store().delete_key("checkpoint")  # a real run has a store of its own
    dist.barrier()
    return results


def check_run_experiment(machine, config):
    with small_pieces(shrink=4):
        expected, _ = trained(config, f"{machine.folder}/host", CPU)
        for _ in ("whole", "resumed"):
            x, counts = trained(config | {"offload": True}, f"{machine.folder}/device", GPU)
            assert torch.equal(x, expected)
            assert counts["pinned"]


@pytest.mark.parametrize("typed", OFFLOADING)
def test_run_experiment_has_the_same_bits(machines, typed):
    on_two_gpus(machines, check_run_experiment, real(f"{typed} model.hidden=[101]"))


def check_places(machine, config):
    parts = components.assemble(config, GPU)
    for x in parts.iterates():
        assert x.device == GPU
    worker = parts.worker
    kept, model = instances_in([worker.state, worker.error_feedback], torch.Tensor), parts.algorithm.mass(worker.state)
    assert {each.device for each in kept if each.numel() > len(x) / 8 and each is not model} == {CPU}
    worker.close()
    dist.barrier()


@pytest.mark.parametrize("typed", OFFLOADING)
def test_only_the_model_stays_on_the_gpu(machines, typed):
    common = "launcher=local nodes=2 device=cpu model.hidden=[64,64] steps=4 offload=true"
    on_two_gpus(machines, check_places, configure(*common.split(), *typed.split()))


def peaks(machine, config, by_layer):
    found = []
    for _ in ("whole", "resumed"):
        speedups = mock.patch.object(components, "speedups_on", return_value={"in_place"} if by_layer else set())
        with small_pieces(), speedups:
            x, counts = trained(config, machine.folder, GPU)
        found.append(counts["peak"] / x.nbytes)
    return found


@pytest.mark.parametrize("by_layer", [True, False])
def test_the_gpu_holds_hardly_more_than_adamw_needs(machines, by_layer):
    config = real(f"{OFFLOADING[0]} model.hidden=[128,128,128,128,128,128,128,128] offload=true")
    for found in on_two_gpus(machines, peaks, config, by_layer):
        assert all(4 <= peak <= 4.3 for peak in found), found


def looped(device, method, settings, dtype=torch.float32, width=37, depth=2, stop=None):
    """Train in a user's loop. At the step `stop`, go on with a new model and optimizer from a checkpoint.

    Return the last weights, the pinned bytes after the last step, and the GPU's peak.
    """
    counts = counts_from_now()

    def build():
        torch.manual_seed(0)
        model = nn.Sequential(*(each for _ in range(depth) for each in (nn.Linear(width, width), nn.Tanh())))
        inner = torch.optim.AdamW(model.to(device, dtype).parameters(), fused=True)
        return model, DistributedOptimizer(inner, model, method, offload=True, timeout_s=60, **settings)

    model, optimizer = build()
    for step in range(7):
        if step == stop:
            torch.save(optimizer.state_dict(), file := io.BytesIO())
            optimizer.finish()
            del model, optimizer
            gc.collect()
            model, optimizer = build()
            optimizer.load_state_dict(torch.load(io.BytesIO(file.getvalue()), weights_only=True))
        inputs = torch.randn(2, width, generator=torch.Generator().manual_seed(10 * step + dist.get_rank()))
        model(inputs.to(device, dtype)).float().square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
    pinned = counts()["pinned"]
    optimizer.finish()
    return torch.cat([each.detach().cpu().flatten() for each in model.parameters()]), pinned, counts()["peak"]


def check_own_loop(machine, typed, dtype):
    pairs = (word.removeprefix("algorithm.").split("=") for word in typed.split())
    settings = {key: yaml.safe_load(value) for key, value in pairs}
    method = settings.pop("algorithm")
    with small_pieces(shrink=4):
        expected, *_ = looped(CPU, method, settings, dtype)
        for stop in (None, 3):
            x, pinned, _ = looped(GPU, method, settings, dtype, stop=stop)
            assert torch.equal(x, expected)
            assert pinned


@pytest.mark.parametrize("typed", OFFLOADING)
def test_a_users_loop_has_the_same_bits(machines, typed):
    on_two_gpus(machines, check_own_loop, typed, torch.float32)


@pytest.mark.parametrize("typed", [OFFLOADING[0], OFFLOADING[1], OFFLOADING[6]])
def test_a_16_bit_model_has_the_same_bits(machines, typed):
    on_two_gpus(machines, check_own_loop, typed, torch.bfloat16)


def peak_of_own_loop(machine):
    with small_pieces():
        x, _, peak = looped(GPU, "diloco", {"period": 2}, width=128, depth=8, stop=3)
    return peak / x.nbytes


def test_in_a_users_loop_the_gpu_holds_hardly_more_than_adamw_needs(machines):
    assert all(4 <= peak <= 4.3 for peak in on_two_gpus(machines, peak_of_own_loop))


def handed_over(machine):
    """Return whether the result is that of a CPU, and the GPU's peak."""
    meet_quickly()
    folder, settings = Path(machine.folder), {"method": "diloco", "rank": machine.rank}
    dist.init_process_group("gloo", init_method=f"file://{folder}/store-{machine.rank}", rank=0, world_size=1)
    with small_pieces(), warnings.catch_warnings(action="ignore"):  # of the failures
        expected, counts = life(folder / "host", **settings), counts_from_now()
        found = life(folder / "device", **settings, device=GPU)
    return torch.equal(found, expected), counts()["peak"] / MODEL_BYTES


def test_an_offloaded_state_never_passes_through_the_gpu_in_a_handover(machines):
    with closing(machines):  # the test changes its processes for good
        results = machines.run(handed_over, ["cuda"] * 2)
    for is_equal, peak in results:
        assert is_equal
        assert 4 <= peak <= 4.5
