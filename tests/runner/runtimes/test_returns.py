"""A returning worker copies a live worker's algorithm state, such as its anchors and its position in a block."""

from __future__ import annotations

import itertools

import pytest
import torch
from harness import SMALL, configure
from virtual import play

RUN = (
    *("launcher=simulated", *SMALL, "nodes=4", "gpus_per_node=1", "epochs=1", "dataset.train_samples=768"),
    *("cluster.compute.seconds=1", "schedule=constant", "failures.timeout_s=50"),
)
DEATH = "failures.plan=[{worker: 3, dies_at_s: 9.5, returns_at_s: 11.5}]"
IN_BLOCKS = ("local_sgd", "slowmo", "bmuf", "diloco", "hier_avg", "sasgd", "slowmo_sgp", "post_local_sgd", "easgd_sync")
SETTINGS = {
    "post_local_sgd": ("algorithm.epoch=0.2",),
    "allreduce_then_sgp": ("algorithm.epoch=0.2",),
    "slowmo_sgp": ("algorithm.period=8",),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("dies", "returns"), [(0.5, 0.6), *itertools.product([8.5, 9.5], [9.7, 11.5, 13.0]), (12.5, 12.6), (12.5, 13.0)]
)
@pytest.mark.parametrize(
    "method",
    [("streaming_diloco",), ("streaming_diloco", "algorithm.fragments=5", "algorithm.overlap=4"), ("eager_diloco",)],
)
def test_a_returning_worker_joins_the_means_in_flight(method: tuple[str, ...], dies: float, returns: float) -> None:
    death = f"failures.plan=[{{worker: 3, dies_at_s: {dies}, returns_at_s: {returns}}}]"
    played = play(configure(f"algorithm={method[0]}", *method[1:], *RUN, death))
    assert [worker.step for worker in played.workers] == [24] * 4
    last = [each[-1] for each in played.iterates]
    assert max(float(torch.linalg.vector_norm(x - last[0])) for x in last) <= 1e-5


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", [*IN_BLOCKS, "noloco", "allreduce_then_sgp"])
def test_a_returning_worker_catches_up_with_the_others(method: str) -> None:
    played = play(configure(f"algorithm={method}", *RUN, *SETTINGS.get(method, ()), DEATH))
    workers, iterates = played.workers, played.iterates
    assert [worker.step for worker in workers] == [24] * 4
    assert played.times[3][-1] == pytest.approx(played.times[0][-1], abs=0.5)
    last = [each[-1] for each in iterates]
    start = played.simulation.cluster.workers[0].x0
    apart = max(float(torch.linalg.vector_norm(x - last[0])) for x in last)
    if method in IN_BLOCKS and method != "easgd_sync":  # the last block has ended for all at one point
        assert apart <= 1e-5
    assert apart < float(torch.linalg.vector_norm(last[0] - start))
