"""The stacked engine compresses the messages of all workers at once, to the bits that separate workers get."""

from functools import partial

import pytest
import torch
from harness import configure

from distsgd.core.layers import placed
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.stacked import compression
from distsgd.runner.simulator.stacked.compression import Compressor
from distsgd.runner.simulator.task import Task

CPU, WORKERS = torch.device("cpu"), 6
BASE = f"launcher=simulated nodes={WORKERS} gpus_per_node=1 batch_size=2 model.hidden=[50]"
LINES = [
    *(f"error_reset compression={each}" for each in ("top_k", "sign", "random_k", "int8", "rotated", "bfloat16")),
    "error_reset compression=int4 compression.feedback=true",
    "error_reset compression=random_k compression.feedback=false",
    "allreduce compression=power_sgd",
    "allreduce compression=power_sgd compression.feedback=false",
    "diloco compression=sparse_2bit",
    "sparseloco",
    "step_ahead",
    "eager_diloco compression=int4",
]


def both(line):
    task = Task(configure(*BASE.split(), *f"algorithm={line}".split()), CPU)
    problem = task.replicas.problem
    draw = partial(torch.randn, WORKERS, problem.dimension, generator=torch.Generator().manual_seed(0))
    return (
        Simulation(task.config, CPU, like=task).cluster,
        partial(Compressor, task.config, placed(problem.layers)),
        draw,
    )


def separately(cluster, x, size, since, step):
    async def run(worker):
        worker.step = step
        yield await worker.all_reduce(x[worker.rank], worker.adjacent(size), since[worker.rank])

    means = torch.empty_like(x)
    for worker in cluster.workers:
        cluster.start(worker, run(worker), means[worker.rank].copy_)
    cluster.engine.run()
    return means


def flat(feedback):
    return {(kind, name): each for kind, memory in feedback.items() for name, each in memory.items()}


@pytest.mark.parametrize("size", [WORKERS, 2])
@pytest.mark.parametrize("line", LINES)
def test_means_and_their_feedback_have_the_same_bits(line, size, monkeypatch):
    monkeypatch.setattr(compression, "CPU_PIECE", 9000)  # a few rows at once
    cluster, make, draw = both(line)
    stacked, since = make(), draw()[:1].expand(WORKERS, -1)
    for step in range(4):
        if step == 2:  # checkpoints have the feedback as separate workers keep it
            (stacked := make()).load([worker.error_feedback for worker in cluster.workers])
        x = draw()
        assert torch.equal(stacked.mean(x, size, since, "", step), separately(cluster, x, size, since, step))
        for saved, worker in zip(stacked.save(), cluster.workers, strict=True):
            torch.testing.assert_close(flat(saved), flat(worker.error_feedback), rtol=0, atol=0)


def test_feedback_outlasts_a_change_of_the_groups():
    cluster, make, draw = both("error_reset compression=top_k")
    stacked, since = make(), torch.zeros_like(draw())
    for step, size in enumerate([2, 6, 1, 3]):
        x = draw()
        assert torch.equal(stacked.mean(x, size, since, "", step), separately(cluster, x, size, since, step))


@pytest.mark.parametrize("name", ["top_k", "sign", "random_k", "int4", "rotated", "bfloat16"])
def test_messages_to_neighbours_have_the_same_bits(name):
    cluster, make, draw = both(f"choco compression={name}")
    x = draw()
    expected = [each.expanded(each.compressed(row), row) for each, row in zip(cluster.workers, x, strict=True)]
    assert torch.equal(make().rounded(x, 0), torch.stack(expected))
