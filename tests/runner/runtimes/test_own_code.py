"""A user's code gives the right numbers if it draws random numbers, keeps counters, or takes its own steps."""

from __future__ import annotations

import random

import numpy as np
import pytest
import torch
from harness import SMALL, configure, run_processes
from refusals import refused
from torch import nn
from virtual import play

from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Worker
from distsgd.runner.data import prepare
from distsgd.runner.data.dataset import InMemory
from distsgd.runner.problems.network import make_network
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.schedules import Span
from distsgd.runner.training.components import assemble

HERE = __name__
RUN = ("launcher=simulated", "nodes=2", "gpus_per_node=1", "device=cpu", "epochs=2", "batch_size=32")
FORM = {"classes": 2, "mean": [0.0], "std": [1.0]}


def split() -> InMemory:
    """Half of the samples for training, drawn anew each time."""
    order = [*range(8)]
    random.shuffle(order)
    order = np.random.permutation(order)[torch.randperm(8).numpy()]
    images, labels = torch.arange(8.0).view(8, 1, 1, 1)[order], torch.arange(8) % 2
    return InMemory((images[:4], labels[:4]), (images[4:], labels[4:]), **FORM)


def test_a_random_split_is_the_same_in_each_process() -> None:
    made = [prepare({"_target_": f"{HERE}.split"}) for _ in range(2)]
    assert torch.equal(*(next(iter(each.test_batches(4)))[0] for each in made))


class Drawn(nn.Linear):
    """Draws its initial weights from Python's and NumPy's generators."""

    def __init__(self) -> None:
        super().__init__(1, 2)
        nn.init.constant_(self.weight, random.random())
        nn.init.constant_(self.bias, np.random.random())


def test_the_seed_determines_the_initial_parameters() -> None:
    first, again, other = (make_network({"_target_": f"{HERE}.Drawn"}, (1, 1, 1), 2, seed) for seed in (0, 0, 1))
    assert torch.equal(first.weight, again.weight)
    assert torch.equal(first.bias, again.bias)
    assert not torch.equal(first.weight, other.weight)
    assert not torch.equal(first.bias, other.bias)


class Counting(nn.Sequential):
    """Knows how often it was called."""

    def __init__(self) -> None:
        super().__init__(nn.Flatten(), nn.Linear(64, 10))
        self.calls = 0

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        self.calls += self.training
        return super().forward(x)


def test_state_shared_between_virtual_workers_is_refused() -> None:
    typed = (f"model._target_={HERE}.Counting", *RUN)
    with refused("model._target_", f"{HERE}.Counting", mentions=("calls", "launcher=local")):
        configure(*typed)
    configure(*typed, "launcher=local")


class Itself(Stepwise):
    """SGD that takes its steps itself."""

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x, mean_over=worker.everyone)
        s.x = s.x - worker.lr * g
        s.k += 1


def test_hand_written_updates_follow_the_learning_rate_schedule() -> None:
    plain = (*RUN, "optimizer=plain_sgd", "optimizer.weight_decay=0", "problem.dtype=float64", "model.hidden=[8]")
    own, ours = (play(configure(*plain, f"algorithm{each}")) for each in (f"._target_={HERE}.Itself", "=allreduce"))
    assert torch.allclose(own.iterates[0][-1], ours.iterates[0][-1], rtol=1e-12, atol=1e-12)


@pytest.mark.parametrize("foreach", [True, False])
def test_a_step_changes_no_gradient(foreach: bool) -> None:
    sgd = {"_target_": "torch.optim.SGD", "lr": 0.1, "momentum": 0.9, "nesterov": True, "foreach": foreach}
    local = LocalOptimizer(sgd, {"_target_": "runner.schedules.Constant"}, torch.ones(3), Span(1, 10, 1.0))
    g = torch.ones(3)
    for _ in range(2):
        local.descend(torch.ones(3), g)
    assert g.tolist() == [1.0] * 3


@pytest.mark.parametrize(
    ("lowest", "highest", "white"), [(0.0, 1.0, 1.0), (0.0, 1.2, 1.0), (-3.0, 4.0, 1.0), (0.0, 254.3, 255.0)]
)
def test_float_images_are_scaled_by_their_value_range(lowest: float, highest: float, white: float) -> None:
    images = torch.linspace(lowest, highest, 4).view(4, 1, 1, 1)
    data = InMemory((images, torch.arange(4) % 2), (images, torch.arange(4) % 2), **FORM)
    assert torch.allclose(next(iter(data.test_batches(4)))[0], images / white)


IMAGES = torch.zeros(4, 1, 2, 2)


@pytest.mark.parametrize(
    ("labels", "message"),
    [
        (torch.arange(4) % 2 + 1, "labels lie between 1 and 2, and must lie between 0 and 1"),
        (torch.arange(3) % 2, r"labels are \(3,\) int64, and must be \(4,\) int64"),
        (torch.zeros(4, 3, dtype=torch.int64), r"labels are \(4, 3\) int64"),
        (torch.full((4,), 0.5), "must be whole numbers"),
    ],
    ids=["from 1", "too few", "columns", "floats"],
)
def test_invalid_labels_are_refused(labels: torch.Tensor, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        InMemory((IMAGES, labels), (IMAGES, torch.arange(4) % 2), **FORM)


def test_arrays_and_small_labels_are_taken() -> None:
    data = InMemory((IMAGES.numpy(), np.arange(4, dtype=np.int32) % 2), (IMAGES, torch.arange(4) % 2), **FORM)
    assert data.train_labels.dtype == torch.int64


def test_a_wrong_dataset_class_is_refused_with_a_hint() -> None:
    with refused("dataset._target_", mentions=("TensorDataset", "distsgd.runner.data")):
        prepare({"_target_": "torch.utils.data.TensorDataset"})


def draws_after_saving_a_pending_gradient(config) -> tuple[int, int]:
    worker = assemble(config, torch.device("cpu")).worker
    worker.restore([worker.gradient(worker.initial())])
    saved = worker.save()
    worker.close()
    return saved["counters"]["draw"], worker.step


@pytest.mark.multiproc
def test_a_checkpoint_counts_the_mini_batch_of_a_pending_gradient() -> None:
    """Otherwise a resumed run would train on that mini-batch twice."""
    config = configure(*SMALL, "algorithm=allreduce", "nodes=1", "launcher=local")
    assert run_processes(draws_after_saving_a_pending_gradient, 1, config) == [(1, 1)]
