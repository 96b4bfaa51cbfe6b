"""`offload` keeps a method's state in pinned host memory, and changes no result. A pretended GPU shows both."""

import gc
import io
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
import yaml
from harness import configure, run_processes
from offloading import OFFLOADING
from pretended_gpu import pretended_gpu
from refusals import refused
from second_device import CPU, DEVICE
from small_pieces import small_pieces
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.runner.identity import identity
from distsgd.runner.machine.halting import default_store
from distsgd.runner.training import components
from distsgd.runner.training.evaluation import Evaluator
from distsgd.runner.training.train import train

DATA = "dataset=synthetic dataset.shape=[1,4,4] dataset.train_samples=32 dataset.test_samples=4"
TASK = f"{DATA} launcher=local device=cpu nodes=2 batch_size=2 optimizer=adamw steps=7 checkpoint_every=4"
BY_DEFAULT = [typed for typed in OFFLOADING if "int4" in typed or "power_sgd" in typed]


def slow(*values):
    return [pytest.param(value, marks=pytest.mark.slow) for value in values]


CASES = [*BY_DEFAULT, *slow(*(typed for typed in OFFLOADING if typed not in BY_DEFAULT))]


def real(typed):
    return configure(*TASK.split(), *typed.split())


def trained(config, folder, device, gpu=None):
    """Train, or resume. Return the last x, and the device's peak before the evaluation, in model sizes."""
    results = []

    def evaluate(_, x, *rest):
        results.extend([x.cpu().clone(), gpu and gpu.peak / x.nbytes])
        return original(_, x, *rest)

    original = Evaluator.evaluate
    Path(folder).mkdir(exist_ok=True)
    with mock.patch.object(Evaluator, "evaluate", evaluate):
        train(config, Path(folder), device)
    default_store().delete_key("checkpoint")  # a real run has a store of its own
    dist.barrier()
    return results


def check_run_experiment(config, folder):
    with small_pieces(shrink=4):
        expected, _ = trained(config, f"{folder}/host", CPU)
        for _ in ("whole", "resumed"):
            with pretended_gpu() as gpu:
                x, _ = trained(config | {"offload": True}, f"{folder}/device", DEVICE)
            assert torch.equal(x, expected)
            assert gpu.pinned


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("typed", CASES)
def test_run_experiment_has_the_same_bits(tmp_path, typed):
    run_processes(check_run_experiment, 2, real(f"{typed} model.hidden=[101]"), str(tmp_path))


def peaks(config, folder, by_layer):
    found = []
    for _ in ("whole", "resumed"):
        speedups = mock.patch.object(components, "speedups_on", return_value={"in_place"} if by_layer else set())
        with small_pieces(), speedups, pretended_gpu() as gpu:
            found.append(trained(config, folder, DEVICE, gpu)[1])
    return found


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("by_layer", [True, *slow(False)])
def test_the_gpu_holds_hardly_more_than_adamw_needs(tmp_path, by_layer):
    config = real(f"{OFFLOADING[0]} model.hidden=[128,128,128,128,128,128,128,128] offload=true")
    for found in run_processes(peaks, 2, config, str(tmp_path), by_layer):
        assert all(4 <= peak <= 4.3 for peak in found), found


def looped(device, method, settings, dtype=torch.float32, width=37, depth=2, stop=None):
    """Train in a user's loop. At the step `stop`, go on with a new model and optimizer from a checkpoint."""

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
    optimizer.finish()
    return torch.cat([each.detach().cpu().flatten() for each in model.parameters()])


def check_own_loop(typed, dtype):
    pairs = (word.removeprefix("algorithm.").split("=") for word in typed.split())
    settings = {key: yaml.safe_load(value) for key, value in pairs}
    method = settings.pop("algorithm")
    with small_pieces(shrink=4):
        expected = looped(CPU, method, settings, dtype)
        for stop in (None, 3):
            with pretended_gpu() as gpu:
                assert torch.equal(looped(DEVICE, method, settings, dtype, stop=stop), expected)
            assert gpu.pinned


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("typed", CASES)
def test_a_users_loop_has_the_same_bits(typed):
    run_processes(check_own_loop, 2, typed, torch.float32)


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize("typed", [OFFLOADING[0], *slow(OFFLOADING[1], OFFLOADING[6])])
def test_a_16_bit_model_has_the_same_bits(typed):
    run_processes(check_own_loop, 2, typed, torch.bfloat16)


def peak_of_own_loop():
    with small_pieces(), pretended_gpu() as gpu:
        x = looped(DEVICE, "diloco", {"period": 2}, width=128, depth=8, stop=3)
    return gpu.peak / x.nbytes


@pytest.mark.slow
@pytest.mark.multiproc
def test_in_a_users_loop_the_gpu_holds_hardly_more_than_adamw_needs():
    assert all(4 <= peak <= 4.3 for peak in run_processes(peak_of_own_loop, 2))


def test_offload_makes_no_new_run():
    assert identity(real("algorithm=diloco offload=true")) == identity(real("algorithm=diloco"))


def test_a_method_that_computes_with_its_state_is_refused():
    with refused("offload", True):
        real("algorithm=dpsgd offload=true")
