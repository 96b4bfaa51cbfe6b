"""A handover needs at most one model size more than training without `elastic`, for the donor and for the newcomer."""

import gc
import os
import time
import warnings
from contextlib import contextmanager
from itertools import pairwise
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from harness import SMALL, configure
from memory.live_bytes import can_count, counting
from pretended_gpu import pretended_gpu
from rank_pool import run_processes
from second_device import CPU, DEVICE
from small_pieces import small_pieces
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import joining, membership
from distsgd.own_loop.flat_model import local
from distsgd.runner import pieces
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.elastic import Incarnation, train_elastically

pytestmark = pytest.mark.multiproc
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
    os.environ["GLOO_SOCKET_IFNAME"], membership.LONGEST_BEAT_S, joining.SHORTEST_DEATH_S = "lo", 0.02, 0.1


@contextmanager
def counted():
    meet_quickly()
    gc.collect()
    gc.freeze()  # later collections are quick
    gc.disable()  # so that garbage in cycles counts
    with small_pieces(), warnings.catch_warnings(action="ignore"), counting() as count:
        yield count
    gc.enable()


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
        return self.optimizer._membership.transport.membership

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
            loop.optimizer._stepper.close()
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


def take_place(folder):
    """Give each of two workers its own process group, as one torchrun on each machine does. Return its rank."""
    rank, local_rank = divmod(dist.get_rank(), size := dist.get_world_size() // 2)
    dist.destroy_process_group()
    dist.init_process_group("gloo", init_method=f"file://{folder}/store-{rank}", rank=local_rank, world_size=size)
    return rank


def peaks_of_a_loop(folder, failures=FAILURES, **settings):
    peaks = {}

    def end(phase):
        peaks[phase] = count.peak / MODEL_BYTES * (2 if settings["is_sharded"] else 1)
        count.reset_peak()

    with counted() as count:
        life(folder, failures, end, **settings)
    return peaks


def peaks_of_loops(folder, methods, inside):
    if not can_count():
        return None
    settings = {"rank": take_place(folder), "is_sharded": inside == "fsdp"}
    peaks_of_a_loop(folder / "warm-up", FAILURES[:1], method=methods[0], **settings)  # libraries allocate on first use
    return {method: peaks_of_a_loop(folder / method, method=method, **settings) for method in methods}


def offloaded(folder):
    """Return whether the result is that of a CPU, and the GPU's peak."""
    meet_quickly()
    settings = {"method": "diloco", "rank": take_place(folder)}
    with small_pieces():
        expected = life(folder / "host", **settings)
        with pretended_gpu() as gpu:
            found = life(folder / "device", **settings, device=DEVICE)
    return torch.equal(found, expected), gpu.peak / MODEL_BYTES


def peaks_of_a_run(folder, config):
    """Worker 1 is excluded after step 4. When the run has finished, both resume from its last checkpoint."""
    between_steps, rank, peaks = Incarnation._between_steps, dist.get_rank(), {}

    def failing(self, signal):
        if self.worker.step == 4 and "excluded" not in peaks:
            peaks["excluded"] = None
            self.membership.close() if rank else wait_for_newcomer(self.membership)
        between_steps(self, signal)

    with counted() as count, mock.patch.object(Incarnation, "_between_steps", failing):
        for phase in ("excluded", "common start"):
            train_elastically(config, folder, CPU, rank)
            peaks[phase] = count.peak / MODEL_BYTES
            dist.barrier()
            if rank == 0:
                RunFolder(folder).summary_file.unlink()
            dist.barrier()
            count.reset_peak()
    return peaks


def peaks_of_runs(folder, configs):
    if not can_count():
        return None
    pieces.SMALLEST, peaks = 1000, {}
    for number, method in enumerate([next(iter(configs)), *configs]):
        (folder / str(number)).mkdir(exist_ok=True)
        peaks[method] = peaks_of_a_run(folder / str(number), configs[method])
    return peaks


def check(results):
    if None in results:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    for rank, peaks in enumerate(results):
        for method, phases in peaks.items():
            print(rank, method, {phase: round(peak, 2) for phase, peak in phases.items()})  # for pytest -s
            assert max(phases.values()) <= METHODS[method][1]


@pytest.mark.slow
def test_in_a_loop(tmp_path):
    check(run_processes(peaks_of_loops, 2, tmp_path, [*METHODS], "one", fresh=True))


@pytest.mark.slow
@pytest.mark.parametrize("inside", ["replicas", "fsdp"])
def test_with_two_processes_in_each_worker(tmp_path, inside):
    """FSDP2 counts in shards."""
    check(run_processes(peaks_of_loops, 4, tmp_path, ["diloco"], inside, fresh=True))


@pytest.mark.slow
def test_an_offloaded_state_never_passes_through_the_gpu(tmp_path):
    for is_equal, peak in run_processes(offloaded, 2, tmp_path, fresh=True):
        assert is_equal
        assert 4 <= peak <= 4.5


@pytest.mark.slow
def test_in_a_run(tmp_path):
    typed = (*SMALL, f"model.hidden={WIDTHS}", "optimizer=adamw", "nodes=2", "steps=9")
    typed += ("failures.collective=continue", "checkpoint_every=8")
    configs = {
        method: configure(*typed, f"algorithm={method}", *(f"algorithm.{key}={each}" for key, each in settings.items()))
        for method, (settings, _) in METHODS.items()
    }
    check(run_processes(peaks_of_runs, 2, tmp_path, configs, fresh=True))
