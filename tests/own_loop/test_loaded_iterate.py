"""Loading starts the method again, which may change its state before it asks for a gradient."""

import copy
from dataclasses import dataclass

import pytest
import torch

from distsgd import DistributedOptimizer
from distsgd.algorithms.stepwise import Stepwise


@dataclass
class Shrinking(Stepwise):
    """A method whose state is a list of vectors, with the iterate last."""

    adds_a_vector: bool

    def begin(self, worker, x):
        return [x]

    async def step(self, worker, s):
        s[:] = [s[0], s[0] / 2] if self.adds_a_vector else [s[0] / 2]
        s[:] = [worker.descend(s[-1], await worker.gradient(s[-1]))]

    def iterate(self, s):
        return s[-1]


@pytest.mark.parametrize("adds_a_vector", [False, True])
def test_the_average_after_loading_is_the_one_before_saving(adds_a_vector):
    torch.manual_seed(0)
    model = torch.nn.Linear(3, 1)
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), lr=0.1), model, Shrinking(adds_a_vector))
    model(torch.ones(3)).backward()
    optimizer.step()
    with optimizer.averaged():
        before = model.weight.detach().clone()
    optimizer.load_state_dict(copy.deepcopy(optimizer.state_dict()))
    with optimizer.averaged():
        assert torch.equal(model.weight, before)
    optimizer.finish()
