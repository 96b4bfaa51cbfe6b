"""Extrapolated timing-only runs match runs in which every step is simulated."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from virtual import CPU, changed, timing

from distsgd.algorithms.dpsgd import DPSGD
from distsgd.runner.simulator.events import repetition
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.events.worker import VirtualWorker

METHODS = {
    "allreduce": (),
    "sgp": (),
    "sgp overlap=2": ("algorithm.overlap=2",),
    "sgp overlap=1 merge=exact": ("algorithm.overlap=1", "algorithm.merge=exact"),
    "dpsgd": ("topology=ring",),
    "local_sgd": ("algorithm.period=5",),
    "diloco by speed": ("algorithm.base.by_speed=true",),
    "slowmo_sgp": ("algorithm.period=6",),
    "streaming_diloco": ("algorithm.period=6", "algorithm.overlap=2"),
    "eager_diloco": ("algorithm.period=4",),
    "hier_avg": ("algorithm.K1=2", "algorithm.K2=6", "algorithm.S=2"),
    "sasgd": ("algorithm.T=4",),
    "gossip_pga": ("algorithm.period=4",),
    "choco": (),
    "error_reset": (),
    "sparseloco": (),
    "easgd_sync": (),
    "decoupled_momentum": (),
}


def event_by_event(config):
    """Return each worker's counters after each step, and the staleness histogram."""
    simulation = Simulation(config, CPU)
    found = [[] for _ in simulation.cluster.workers]

    def yielded(worker: VirtualWorker, _: object) -> None:
        found[worker.rank].append((simulation.cluster.engine.now, worker.breakdown.wait_s, worker.breakdown.bytes_sent))

    simulation.run(yielded)
    simulation.close()
    staleness = Counter()
    for worker in simulation.cluster.workers:
        staleness.update(worker.breakdown.staleness)
    return found, staleness


def compare(config):
    pace = repetition.find(config)
    assert pace is not None
    found, staleness = event_by_event(config)
    assert pace.staleness == staleness
    for rank, steps in enumerate(found):
        mine = [pace.at(rank, step) for step in range(1, pace.length + 1)]
        mine += [pace.after(rank)] if len(steps) > len(mine) else []
        end_s = steps[-1][0]
        extrapolated, simulated = np.array(mine), np.array(steps)
        np.testing.assert_allclose(extrapolated[:, :2], simulated[:, :2], rtol=0, atol=2e-12 * end_s)
        np.testing.assert_array_equal(extrapolated[:, 2], simulated[:, 2])


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("more", [{}, {"cluster__compute__slow": {1: 1.3}, "cluster__inter__latency_s": 0.003}])
def test_extrapolated_step_times_match_the_full_simulation(method, more):
    config = timing(1000, 4, f"algorithm={method.split()[0]}", *METHODS[method])
    config = changed(config, **more)
    shorter = changed(config, problem__train_samples=4 * 301)
    compare(shorter if repetition.find(shorter) else config)  # long cycles need a long run


def test_a_growing_backlog_is_not_a_steady_state():
    """One link is slightly too slow, but its backlog only delays workers after hundreds of steps."""
    links = ("cluster.inter.bandwidth=1.0e8", "cluster.links=[{link: [0, 1], bandwidth: 9.0e7}]")
    config = timing(4000, 5, "algorithm=sgp", "algorithm.overlap=2", *links)
    if repetition.find(config) is not None:
        compare(config)


@pytest.mark.slow
def test_pacing_by_speed_ignores_rounding_errors_in_times():
    speed = ("algorithm.base.by_speed=true", "algorithm.period=3", "cluster.compute.slow={1: 2.0}")
    compare(timing(2000, 4, "algorithm=diloco", *speed))


# No two things may happen at the same moment: the last bits of the clock would decide which is first.
UNEVEN = 0.1 * 2**0.5


@pytest.mark.slow
@settings(max_examples=15)
@given(
    nodes=st.integers(2, 9),
    slow=st.floats(1, 4),
    bandwidth=st.floats(1e7, 1e10),
    overlap=st.integers(0, 2),
    steps=st.integers(600, 900),
)
def test_extrapolation_matches_on_random_clusters(nodes, slow, bandwidth, overlap, steps):
    config = timing.__wrapped__(steps, nodes, "algorithm=sgp", f"algorithm.overlap={overlap}")
    config = changed(
        config, cluster__inter__bandwidth=bandwidth * (1 + UNEVEN), cluster__compute__slow={1: slow + UNEVEN}
    )
    if repetition.find(config) is not None:
        compare(config)


@pytest.mark.parametrize(
    "more",
    [
        ("algorithm=sgp", "cluster.compute.distribution=lognormal"),
        ("algorithm=sgp", "cluster.compute.transient_probability=0.1", "cluster.compute.transient_factor=2"),
        ("algorithm=sgp", "cluster.inter.loss=0.01"),
        ("algorithm=sgp", "failures.plan=[{worker: 1, pauses_at_s: 3, resumes_at_s: 4}]"),
        ("algorithm=noloco",),
        ("algorithm=qsr",),
        ("algorithm=sgp", "topology=random_peer"),
        ("algorithm=adpsgd",),
        ("algorithm=allreduce_then_sgp",),
    ],
    ids=lambda more: " ".join(more),
)
def test_irregular_runs_are_simulated_step_by_step(more):
    assert repetition.find(timing(1000, 4, *more)) is None


@dataclass
class Rare(DPSGD):
    """Gossips only every 300 steps, so the `cycle` that it inherits is wrong."""

    async def step(self, worker, s):
        if worker.progress % 300 == 299:
            await super().step(worker, s)
        else:
            s.x, s.k = worker.descend(s.x, await worker.gradient(s.x)), s.k + 1


def test_a_subclass_with_its_own_steps_is_not_extrapolated_like_its_base():
    own = (f"algorithm._target_={__name__}.Rare", "topology=ring")
    assert repetition.find(timing(2000, 4, "algorithm=dpsgd", "topology=ring")) is not None
    assert repetition.find(timing(2000, 4, *own)) is None


def test_a_short_run_is_simulated_whole():
    assert repetition.find(timing(20, 4, "algorithm=sgp")) is None
