"""Scripts that ran in the third release still run. A check that cannot be sure warns."""

import warnings

import pytest
import torch
import torch.distributed as dist
from rank_pool import run_processes
from torch import nn

from distsgd import DistributedOptimizer

pytestmark = pytest.mark.multiproc


class Plain(torch.optim.Optimizer):
    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1})

    @torch.no_grad()
    def step(self, closure=None):
        for each in self.param_groups[0]["params"]:
            each.sub_(each.grad, alpha=self.param_groups[0]["lr"])
            self.after(each)

    def after(self, weights):
        pass


class LogsANorm(Plain):
    def after(self, weights):
        dist.all_reduce(weights.norm())


class Clips(Plain):
    def after(self, weights):
        weights.clamp_(-0.01, 0.01)


def trained(kind=Plain, method="diloco", warm_up=0, columns=False):
    """Return the final weights and the warnings."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4))
    if columns:
        model[0].weight.data, model[1].weight.data = torch.cat([model[0].weight, model[1].weight], 1).data.split(4, 1)
    torch.manual_seed(dist.get_rank())
    with warnings.catch_warnings(record=True, action="always") as caught:
        optimizer = DistributedOptimizer(kind(model.parameters()), model, method)
        for step in range(16):
            x = torch.randn(8, 4)
            (model(x) - x.sin()).square().mean().backward()
            for each in model.parameters() if step < warm_up else ():
                dist.all_reduce(each.grad)
                each.grad /= 2
            optimizer.step()
            optimizer.zero_grad()
        optimizer.finish()
    return torch.cat([each.detach().flatten() for each in model.parameters()]), [str(each.message) for each in caught]


def trained_with(settings):
    return trained(**settings)


def warned_once(text, **settings):
    """Train on two processes, and return their common weights."""
    (weights, said), (others, _) = run_processes(trained_with, 2, settings)
    assert [text in each for each in said] == [True], said
    assert torch.equal(weights, others)
    return weights


def test_a_script_may_average_its_gradients_in_a_warm_up():
    warned_once("allreduce_then_diloco", warm_up=12)


def test_an_optimizer_may_share_a_statistic():
    expected, said = run_processes(trained, 2)[0]
    assert not said
    assert torch.equal(warned_once("seems to communicate", kind=LogsANorm), expected)


def test_an_optimizer_may_clip_the_weights():
    assert warned_once("only clips", kind=Clips, method="local_sgd").abs().max() <= 0.01


def test_parameters_may_be_columns_of_one_matrix():
    expected, _ = run_processes(trained, 2, Plain, "sasgd")[0]
    torch.testing.assert_close(warned_once("may share memory", method="sasgd", columns=True), expected)


class SharesItsUpdate(LogsANorm):
    def step(self):
        super().step()
        torch.distributed.broadcast(self.param_groups[0]["params"][0].data, 0)


def test_a_vector_that_follows_a_statistic_is_still_refused():
    with pytest.raises(AssertionError, match=r"ConfigError: .*communicates"):
        run_processes(trained, 2, SharesItsUpdate)
