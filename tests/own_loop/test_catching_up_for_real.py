"""A return on real processes: its memory, and real signals. tests/simulation has the many cases."""

import gc
import multiprocessing
import os
import signal
import time
import warnings
from itertools import pairwise

import pytest
import torch
import torch.distributed as dist
from handovers import MODEL_BYTES, WIDTHS, meet_quickly, wait_for_newcomer
from loops import loss_of, wrapped
from memory.live_bytes import can_count, counting
from rank_pool import run_processes
from small_pieces import small_pieces
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.roster import Roster

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]


def returning(folder, settings):
    """Worker 1 is excluded before step 4. Return the stages that this worker has reached."""
    rank, stages, reach = dist.get_rank(), set(), Roster.reach
    Roster.reach = lambda roster, stage: (stages.add(stage), reach(roster, stage))
    torch.manual_seed(rank)
    model = nn.Sequential(*(nn.Linear(*shape, bias=False) for shape in pairwise(WIDTHS)))
    inner = torch.optim.AdamW(model.parameters(), fused=True)
    optimizer = DistributedOptimizer(inner, model, period=2, elastic=folder, timeout_s=60, **settings)
    for step in optimizer.steps(40):
        team = optimizer._participant._loop.transport.membership
        if step == 4:
            team.close() if rank else wait_for_newcomer(team)
        time.sleep(0.3 * (len(team.view.members) == 1))
        optimizer.zero_grad()  # the gradients stay between steps, which is the worse case
        model(torch.randn(1, WIDTHS[0])).sum().backward()
        optimizer.step()
    optimizer.finish()
    Roster.reach = reach
    return stages


def peak_of_returning(folder, settings):
    if not can_count():
        return None
    meet_quickly()
    for start in ("warm-up", "counted"):  # libraries allocate on first use
        gc.collect()
        with small_pieces(), warnings.catch_warnings(action="ignore"), counting() as count:
            stages = returning(folder / start, settings)
            peak = count.peak / MODEL_BYTES
    assert (Stage.FOLLOWING in stages) == dist.get_rank()
    return peak


@pytest.mark.parametrize(
    ("settings", "most"),
    [({"method": "sparseloco", "flush": False}, 8.3), ({"method": "diloco", "compression": "int8"}, 7.5)],
)
def test_catching_up_stays_within_the_limits_of_the_manual(settings, most, tmp_path):
    peaks = run_processes(peak_of_returning, 2, tmp_path, settings, fresh=True)
    if None in peaks:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    assert max(peaks) <= most, peaks


def signalled_with_its_loader(folder, number):
    os.setpgrp()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    model, optimizer = wrapped("diloco", elastic=folder / "team", rank=0, workers=1)
    optimizer.load(folder / "out")
    batches = iter(torch.utils.data.DataLoader(range(100), num_workers=1, multiprocessing_context="fork"))
    for step in optimizer.steps(100):
        if step == 5:
            os.killpg(0, number)
            time.sleep(0.5)
        loss_of(model, next(batches).item(), [0]).backward()
        optimizer.step()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_to_the_whole_process_group_leaves_a_checkpoint(number, tmp_path):
    process = multiprocessing.get_context("forkserver").Process(
        target=signalled_with_its_loader, args=(tmp_path, number)
    )
    process.start()
    process.join()
    assert process.exitcode != 0
    assert [file.name for file in tmp_path.glob("out/*.complete")] in (["5.complete"], ["6.complete"])
