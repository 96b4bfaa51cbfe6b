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
from live_bytes import can_count, counting
from rank_pool import run_processes
from small_pieces import small_pieces
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import joining, membership
from distsgd.runner import pieces
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.elastic import Incarnation, train_elastically

pytestmark = pytest.mark.multiproc
WIDTHS = [128, 127] * 16 + [128]  # each layer nearly fills its pages
MODEL_BYTES = 4 * 32 * 128 * 127
METHODS = {  # settings, and the most model sizes with AdamW
    "allreduce": ({}, 5.3),
    "local_sgd": ({"period": 2}, 5.3),
    "diloco": ({"period": 2}, 7.3),
    "streaming_diloco": ({"period": 4, "fragments": 4, "overlap": 0}, 7.5),
    "sgp": ({}, 7.3),
}


@contextmanager
def counted():
    os.environ["GLOO_SOCKET_IFNAME"], membership.LONGEST_BEAT_S, joining.SHORTEST_DEATH_S = "lo", 0.02, 0.1
    gc.collect()
    gc.freeze()  # later collections are quick
    gc.disable()  # so that garbage in cycles counts
    with small_pieces(), warnings.catch_warnings(action="ignore"), counting() as count:
        yield count
    gc.enable()


def wait_for_newcomer(members):
    deadline_s = time.monotonic() + 60
    while members.local.rank == 0 and not members.waiting():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


class Loop:
    """One start of a script. Of two workers, the second one fails."""

    def __init__(self, folder, method, rank, is_sharded, checkpoint=None):
        group = dist.group.WORLD if dist.get_world_size() > 1 else None
        self.model = nn.Sequential(*(nn.Linear(*shape, bias=False) for shape in pairwise(WIDTHS)))
        if is_sharded:
            from torch.distributed.fsdp import fully_shard

            group = dist.device_mesh.DeviceMesh.from_group(group, "cpu")
            for module in (*self.model, self.model):
                fully_shard(module, mesh=group)
        place = {"elastic": folder, "rank": rank, "workers": 2, "worker": group}
        inner = torch.optim.AdamW(self.model.parameters(), fused=True)
        self.optimizer = DistributedOptimizer(inner, self.model, method, **METHODS[method][0], **place, timeout_s=60)
        if checkpoint:
            self.optimizer.load_state_dict(torch.load(checkpoint))

    @property
    def members(self):
        return self.optimizer._membership.transport.membership

    def train(self, total):
        """Return the first step. The gradients stay between steps, which is the worse case."""
        steps = []
        for step in self.optimizer.steps(total):
            steps.append(step)
            self.optimizer.zero_grad()
            self.model(torch.ones(1, WIDTHS[0])).sum().backward()
            self.optimizer.step()
        return steps[0]


def peaks_of_a_loop(folder, method, rank, is_sharded):
    peaks, file, fails = {}, folder / f"{rank}-{dist.get_rank()}.pt", rank == 1

    def end(phase):
        peaks[phase] = count.peak / MODEL_BYTES * (2 if is_sharded else 1)
        count.reset_peak()

    with counted() as count:
        loop = Loop(folder / "first", method, rank, is_sharded)
        loop.train(4)
        torch.save(loop.optimizer.state_dict(), file)
        end("start")
        for total, phase in [(8, "excluded"), (12, "restarted"), (16, "restarted with a checkpoint")]:
            if not fails:
                wait_for_newcomer(loop.members)
            elif phase == "excluded":
                loop.members.close()
            else:
                loop.optimizer._stepper.close()
                del loop
                gc.collect()
                loop = Loop(folder / "first", method, rank, is_sharded, "checkpoint" in phase and file)
            assert loop.train(total) >= total - 4
            end(phase)
        if fails:
            torch.save(loop.optimizer.state_dict(), file)
        loop.optimizer.finish()
        end("finish")
        del loop
        gc.collect()
        loop = Loop(folder / "second", method, rank, is_sharded, file)
        assert loop.train(17) == 16
        end("common start")
        loop.optimizer.finish()
    return peaks


def peaks_of_loops(folder, methods, inside):
    if not can_count():
        return None
    size, peaks = dist.get_world_size() // 2, {}
    rank, local_rank = divmod(dist.get_rank(), size)
    dist.destroy_process_group()  # each worker gets its own, as with one torchrun on each machine
    dist.init_process_group("gloo", init_method=f"file://{folder}/store-{rank}", rank=local_rank, world_size=size)
    for number, method in enumerate([methods[0], *methods]):  # libraries allocate buffers on first use
        (folder / str(number)).mkdir(exist_ok=True)
        peaks[method] = peaks_of_a_loop(folder / str(number), method, rank, inside == "fsdp")
    return peaks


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
            train_elastically(config, folder, torch.device("cpu"), rank)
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


def check(results, more=0):
    if None in results:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    for rank, peaks in enumerate(results):
        for method, phases in peaks.items():
            print(rank, method, {phase: round(peak, 2) for phase, peak in phases.items()})  # for pytest -s
            assert max(phases.values()) <= METHODS[method][1] + more


def test_in_a_loop(tmp_path):
    check(run_processes(peaks_of_loops, 2, tmp_path, [*METHODS], "one", fresh=True))


@pytest.mark.slow
@pytest.mark.parametrize("inside", ["replicas", "fsdp"])
def test_with_two_processes_in_each_worker(tmp_path, inside):
    """FSDP2 counts in shards. It needs one more, because its parameters cannot live in the flat model."""
    check(run_processes(peaks_of_loops, 4, tmp_path, ["diloco"], inside, fresh=True), more=inside == "fsdp")


def test_in_a_run(tmp_path):
    typed = (*SMALL, f"model.hidden={WIDTHS}", "optimizer=adamw", "nodes=2", "steps=9")
    typed += ("failures.collective=continue", "checkpoint_every=8")
    configs = {
        method: configure(*typed, f"algorithm={method}", *(f"algorithm.{key}={each}" for key, each in settings.items()))
        for method, (settings, _) in METHODS.items()
    }
    check(run_processes(peaks_of_runs, 2, tmp_path, configs, fresh=True))
