"""No method reads a value from the GPU or makes a blocking copy in each step. The host would have to wait for it."""

from collections import Counter
from contextlib import closing
from unittest import mock

import numpy as np
import pytest
import stand_in
import torch
from harness import collect
from PIL import Image
from runs import BACKENDS, COMPRESSIONS, GPU, METHODS, options, short
from torch.utils._python_dispatch import TorchDispatchMode

from distsgd.algorithms.compression import sparsification
from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.events.worker import VirtualWorker
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.components import assemble

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow, pytest.mark.gate]
STEPS = 4


class HostWork(TorchDispatchMode):
    """Refuses to read from the GPU, and counts the random numbers that the host draws."""

    drawn = 0

    def __torch_dispatch__(self, function, types, arguments=(), options=None):
        before = stand_in.counts()
        result = function(*arguments, **options or {})
        done = stand_in.counts() - before
        assert not done["to_host"], function
        assert done["to_device"] or not done["syncs"], function
        if function is torch.ops.aten.rand.generator and result.is_cpu:
            self.drawn += result.numel()
        return result

    def counts(self):
        return Counter(drawn=self.drawn, waits=stand_in.counts()["syncs"])


def host_work(machine, config, few_places):
    host, at_half = HostWork(), []

    def stepped(worker, x):
        assert x.device == GPU
        if worker.step <= STEPS // 2:
            at_half[:] = [host.counts()]

    with (
        mock.patch.object(VirtualWorker, "last_loss", property(lambda worker: worker.rank)),  # LSGD has to read it
        mock.patch.object(sparsification, "FEW_PLACES", few_places),
        closing(Simulation(config, GPU)) as simulation,
        host,
    ):
        simulation.run(stepped)
        return host.counts() - at_half[0]


def rehearse(machines, typed, few_places=sparsification.FEW_PLACES):
    """Return what the host did in the second half of a run, after any first-time work."""
    return machines.run(host_work, ["cuda"], short(f"{typed} launcher=simulated cluster=laptop", STEPS), few_places)[0]


@pytest.mark.parametrize("typed", [*METHODS, *COMPRESSIONS])
def test_a_method_stays_on_the_gpu(machines, typed):
    assert not rehearse(machines, typed)["waits"]


@pytest.mark.parametrize("name", options("optimizer"))
def test_an_optimizer_stays_on_the_gpu(machines, name):
    assert not rehearse(machines, f"optimizer={name}")


@pytest.mark.parametrize("typed", ["algorithm=sparta", "compression=random_k"])
def test_the_gpu_draws_its_own_places_if_there_are_many(machines, typed):
    assert rehearse(machines, typed)["drawn"]
    assert not rehearse(machines, typed, few_places=10)


def waits_of_a_run(machine, config, folder):
    """Count how often the host waits in a whole simulated run. Its clock stands still, so it never flushes by time."""
    folder.mkdir()
    with mock.patch("time.monotonic", return_value=0.0):
        before = stand_in.counts()
        simulate(config, folder, GPU)
        return (stand_in.counts() - before)["syncs"]


@pytest.mark.parametrize("method", ["dpsgd", "adpsgd"])
def test_a_simulated_run_reads_its_losses_in_blocks(machines, tmp_path, method):
    typed = f"algorithm={method} launcher=simulated cluster=laptop record_every=1 evaluation.every=1000"
    few, many = (machines.run(waits_of_a_run, ["cuda"], short(typed, n), tmp_path / str(n))[0] for n in (4, 12))
    assert few == many
    assert len(RunFolder(tmp_path / "12").rows_file(0).read_text().splitlines()) >= 2 * 11


def values_read(machine, config):
    """Count the calls of `tolist` and `item` by the type of device."""
    read, parts = Counter(), assemble(config, GPU)

    def spy(method):
        return lambda x: (read.update([x.device.type]), method(x))[1]

    with mock.patch.multiple(torch.Tensor, tolist=spy(torch.Tensor.tolist), item=spy(torch.Tensor.item)):
        collect(parts, None)
        parts.worker.close()
    torch.distributed.barrier()
    return read


def test_push_sum_weights_never_pass_through_the_gpu(machines):
    config = short("algorithm=sgp", steps=5) | {"backend": "nccl"}
    for read in machines.run(values_read, ["cuda"] * 2, config, backend=BACKENDS["nccl"]):
        assert read["cpu"] >= 5
        assert not read["cuda"]


def check_images(machine, root, is_scaled):
    images = imagenet(root=str(root), crop=16, resize=20)
    pixels = torch.randint(256, (4, 3, 16, 16), dtype=torch.uint8)
    batch = pixels if is_scaled else images._readers.sources["boxes"].read(0, 0, range(4)), images.train_labels[:4]
    expected, _ = images.finish(*batch)
    on_gpu = images.to(GPU)
    with HostWork():
        x, y = on_gpu.finish(*batch)
    assert (x.device, y.device, x.dtype, x.shape, x.is_contiguous()) == (GPU, GPU, torch.float32, pixels.shape, True)
    torch.testing.assert_close(x.cpu(), expected)


@pytest.mark.parametrize("is_scaled", [True, False], ids=["pixels", "boxes"])
def test_images_are_finished_on_the_gpu(machines, tmp_path, is_scaled):
    noise = np.random.default_rng(0).integers(0, 256, (90, 90, 3), np.uint8)
    for part in ("train/a", "train/b", "val/a", "val/b"):
        (tmp_path / part).mkdir(parents=True)
        for number, (height, width) in enumerate([(90, 61), (45, 90), (20, 20), (16, 16)]):
            Image.fromarray(noise[:height, :width]).save(tmp_path / part / f"{number}.jpg")
    machines.run(check_images, ["cuda"], tmp_path, is_scaled)
