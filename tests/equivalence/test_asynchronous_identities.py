"""Asynchronous methods reduce to simpler methods when no message is delayed, or none is sent."""

import pytest
import torch
from harness import DOUBLE, SMALL, configure, relative, run, run_processes, simulated, simulated_run, trajectory
from references import Reference
from torch import Tensor

from distsgd.runner.simulator.events.simulation import Simulation

STEPS = 40
DECAY = "optimizer.weight_decay=0.01"
OPTIMIZERS = {
    "plain": ("optimizer=sgd", "optimizer.nesterov=false", "optimizer.momentum=0", DECAY),
    "heavy-ball": ("optimizer=sgd", "optimizer.nesterov=false", DECAY),
    "nesterov": ("optimizer=sgd", DECAY),
}
FAST = ("cluster.inter.latency_s=1e-9", "cluster.inter.bandwidth=1e15", "cluster.compute.distribution=constant")
ALONE = ("algorithm=local_sgd", "algorithm.period=1000")  # its first average comes after the end
UNPULLED = ("algorithm=easgd", "algorithm.beta=0", "algorithm.budget=equal", "algorithm.tau=3", "algorithm.delta=0")


def of(workers: int) -> tuple[str, ...]:
    size = (f"nodes={workers}", "gpus_per_node=1", f"dataset.train_samples={STEPS // 2 * workers * 8}", "epochs=2")
    return (*SMALL, *DOUBLE, *size, "optimizer.lr=0.05")


def dpsgd_of_two(r: Reference) -> Tensor:
    """Weight decay is taken at the x that the gradient lands on: the passive worker's has been averaged by then."""
    X, iterates = r.X, []
    for k in range(STEPS):
        mean = X.mean(1)
        landing = torch.stack([X[:, 0], mean], 1)
        X = mean[:, None] + r.descended(landing, r.gradients(X, k)) - landing
        iterates.append(X)
    return torch.stack(iterates)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("budget", ["equal", "shared"])
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_adpsgd_of_two_in_lockstep_is_dpsgd(optimizer, budget):
    same = (*of(2), *OPTIMIZERS[optimizer], "schedule=constant")
    adpsgd = simulated_run("algorithm=adpsgd", f"algorithm.budget={budget}", *FAST, *same, steps=STEPS)
    assert adpsgd.shape[1] == STEPS
    assert relative(adpsgd, dpsgd_of_two(Reference(configure("algorithm=dpsgd", *same))).permute(2, 0, 1)) <= 1e-9


@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_easgd_without_elastic_force_is_independent_sgd(optimizer):
    same = (*of(3), *OPTIMIZERS[optimizer])
    simulation = Simulation(configure(*UNPULLED, *same, "launcher=simulated"), torch.device("cpu"))
    centre = simulation.cluster.servers[0].initial()
    iterates = simulated(simulation, STEPS)
    assert torch.equal(iterates, simulated_run(*ALONE, *same, steps=STEPS))
    assert torch.equal(simulation.cluster.servers[0].state.x, centre)


def test_eamsgd_without_elastic_force_is_nesterov_sgd():
    """The authors' x lags behind the point that torch stores, x + delta v, where v is the last move of x."""
    same = (*of(2), *OPTIMIZERS["plain"], "schedule=constant")
    x = simulated_run(*UNPULLED, "algorithm.delta=0.8", *same, steps=STEPS)
    nesterov = (*same, "optimizer.momentum=0.8", "optimizer.nesterov=true")
    ahead = simulated_run(*ALONE, *nesterov, steps=STEPS)
    assert relative(x[:, 1:] + 0.8 * (x[:, 1:] - x[:, :-1]), ahead[:, 1:]) <= 1e-9


@pytest.mark.multiproc
def test_easgd_without_elastic_force_is_independent_sgd_on_processes():
    same = (*of(2), *OPTIMIZERS["nesterov"])
    config = configure(*UNPULLED, *same)
    *workers, server = run_processes(trajectory, config.ranks + config.servers, config)
    alone = run(*ALONE, *same, steps=STEPS)
    assert torch.equal(torch.stack([worker["iterates"] for worker in workers]), alone)
    assert (server["iterates"] == server["iterates"][0]).all()


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_grouping_sgd_reduces_to_synchronous_or_asynchronous_sgd(optimizer):
    """One group of all workers is synchronous SGD. Groups of one worker are asynchronous SGD."""
    same = (*FAST, *of(4), *OPTIMIZERS[optimizer])
    grouping = ("algorithm=grouping_sgd", "algorithm.budget=equal")
    together = simulated_run(*grouping, "algorithm.groups=[[2,0,1,3]]", *same, steps=STEPS)
    assert relative(together, simulated_run("algorithm=allreduce", *same, steps=STEPS)) <= 1e-9
    alone = simulated_run(*grouping, "algorithm.S=1", *same, steps=STEPS)
    assert torch.equal(alone, simulated_run("algorithm=async_sgd", "algorithm.budget=equal", *same, steps=STEPS))


@pytest.mark.parametrize("budget", ["equal", "shared"])
def test_a_group_waits_only_for_its_own_slowest_worker(budget):
    """Two groups of two, one of them four times as slow."""
    slow = (
        "cluster.compute.slow={2: 4.0, 3: 4.0}",
        "cluster.compute.seconds=1",
        "cluster.compute.distribution=constant",
    )
    config = configure(
        "algorithm=grouping_sgd", "algorithm.S=2", f"algorithm.budget={budget}", *of(4), *slow, "launcher=simulated"
    )
    simulation = Simulation(config, torch.device("cpu"))
    ends: dict[int, list[float]] = {rank: [] for rank in range(4)}
    simulation.run(lambda worker, x: ends[worker.rank].append(simulation.cluster.engine.now))
    simulation.close()
    steps = [len(ends[rank]) for rank in range(4)]
    assert sum(steps) == 4 * STEPS
    assert steps == ([STEPS] * 4 if budget == "equal" else [steps[0]] * 2 + [steps[2]] * 2)
    assert ends[0][9] < 11 < 40 <= ends[2][9]
