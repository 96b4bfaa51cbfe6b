"""Error reset matches its formula, and becomes local SGD without compression."""

import pytest
import torch
from harness import configure, relative, simulated
from references import Reference
from refusals import refused
from test_formulas import SETTINGS, STEPS

from distsgd.algorithms.compression.sparsification import RandomK
from distsgd.runner.simulator.events.simulation import Simulation

pytestmark = pytest.mark.usefixtures("one_thread")

CPU = torch.device("cpu")
ADAMW = (*SETTINGS, "optimizer=adamw", "optimizer.lr=0.01")


def test_it_equals_its_formula():
    config = configure("algorithm=error_reset", "compression=random_k", *ADAMW)
    simulation, r = Simulation(config, CPU), Reference(config)
    X, E, expected = r.X, torch.zeros_like(r.X), []
    for k in range(STEPS):
        P = E + X - r.stepped(X, X - E, k)
        E = P.index_fill(0, RandomK().places(P.T, simulation.cluster.workers[0].random("compression", k + 1)), 0)
        X = X - (P - E).mean(1, keepdim=True)
        expected.append(X)
    assert relative(simulated(simulation, STEPS), torch.stack(expected).permute(2, 0, 1)) <= 1e-9


def test_without_compression_it_is_local_sgd_that_averages_at_every_step():
    lines = (("algorithm=error_reset", "compression=none"), ("algorithm=local_sgd", "algorithm.period=1"))
    ours, theirs = (simulated(Simulation(configure(*line, *ADAMW), CPU), STEPS) for line in lines)
    assert torch.equal(ours, theirs)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("compression", ["sign", "top_k", "random_k"])
def test_workers_share_one_model_and_each_sees_its_own_unsent_steps(compression):
    simulation = Simulation(configure("algorithm=error_reset", f"compression={compression}", *ADAMW), CPU)
    first, second, *_ = simulated(simulation, STEPS)[:, -1]
    assert torch.equal(first, second)
    assert not torch.equal(*(worker.with_unsent(first) for worker in simulation.cluster.workers[:2]))


def test_power_sgd_is_refused():
    with refused("compression", "power_sgd"):
        configure("algorithm=error_reset", "compression=power_sgd")
