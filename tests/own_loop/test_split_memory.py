"""A split batch stays within the limits that docs/compatibility.md gives for `elastic`."""

import gc

import pytest
import torch
from memory.live_bytes import can_count
from memory.worker_life import WIDTHS, adamw, network, phases
from rank_pool import run_processes

from distsgd import DistributedOptimizer
from distsgd.participant.optimizer import participant_of
from distsgd.participant.plan import Plan
from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.shape import Shape

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SHAPE = Shape(None, 1, 4, 1)
STEPS = 7


def train(folder, settings):
    model = network()
    optimizer = DistributedOptimizer(adamw(model), model, elastic=folder, timeout_s=120, **settings)
    participant = participant_of(optimizer)
    split = participant.split(StepOptions(shape=SHAPE, own=SHAPE, is_free=True), Settings([3, 1]))
    participant.begin(Plan(total=STEPS))
    for _ in range(STEPS):
        participant.begin_step()
        *earlier, last = split.weights(split.share([[0], [1], [2], [3]]))
        with participant.accumulating():
            for weight in earlier:
                (weight * model(torch.randn(1, WIDTHS[0])).sum()).backward()
        (last * model(torch.randn(1, WIDTHS[0])).sum()).backward()
        participant.step()
        optimizer.zero_grad()
    participant.finish()


def peak_of(folder, settings):
    if not can_count():
        return None
    for name in ("warm-up", "counted"):  # libraries allocate on first use
        gc.collect()
        with phases() as (peaks, end):
            train(folder / name, settings)
            end("training")
    return peaks["training"]


@pytest.mark.parametrize(
    ("settings", "most"),
    [
        ({"method": "allreduce"}, 5.3),
        ({"method": "allreduce", "compression": "int8"}, 5.8),
        ({"method": "split_local_sgd", "compression": "int8", "period": 3}, 7.5),
        ({"method": "step_ahead"}, 7.0),
    ],
)
def test_the_peak(settings, most, tmp_path):
    peaks = run_processes(peak_of, 2, tmp_path, settings, fresh=True)
    if None in peaks:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    assert 4 < max(peaks) <= most, peaks
