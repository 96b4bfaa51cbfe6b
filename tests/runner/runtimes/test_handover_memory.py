"""A handover needs at most one model size more than training without `elastic`, for the donor and for the newcomer."""

import gc
import warnings
from contextlib import contextmanager
from unittest import mock

import pytest
import torch.distributed as dist
from handovers import CPU, FAILURES, METHODS, MODEL_BYTES, WIDTHS, life, meet_quickly, wait_for_newcomer
from harness import SMALL, configure
from memory.live_bytes import can_count, counting
from rank_pool import run_processes
from small_pieces import small_pieces

from distsgd.runner.problems import pieces
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.elastic import Incarnation, train_elastically

pytestmark = pytest.mark.multiproc


@contextmanager
def counted():
    meet_quickly()
    gc.collect()
    gc.freeze()  # later collections are quick
    gc.disable()  # so that garbage in cycles counts
    with small_pieces(), warnings.catch_warnings(action="ignore"), counting() as count:
        yield count
    gc.enable()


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


def peaks_of_a_run(folder, config):
    """Worker 1 is excluded after step 4. When the run has finished, both resume from its last checkpoint."""
    between_steps, rank, peaks = Incarnation._between_steps, dist.get_rank(), {}

    def failing(self, *flags):
        if self.worker.step == 4 and "excluded" not in peaks:
            peaks["excluded"] = None
            self.membership.close() if rank else wait_for_newcomer(self.membership)
        between_steps(self, *flags)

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
def test_in_a_run(tmp_path):
    typed = (*SMALL, f"model.hidden={WIDTHS}", "optimizer=adamw", "nodes=2", "steps=9")
    typed += ("failures.collective=continue", "checkpoint_every=8")
    configs = {
        method: configure(*typed, f"algorithm={method}", *(f"algorithm.{key}={each}" for key, each in settings.items()))
        for method, (settings, _) in METHODS.items()
    }
    check(run_processes(peaks_of_runs, 2, tmp_path, configs, fresh=True))
