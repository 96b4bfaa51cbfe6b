"""Machines with different GPUs round matrix products differently. Their workers stay together, and blame nobody."""

import warnings
from contextlib import nullcontext

import pytest
import torch
import torch.distributed as dist
from harness import run_processes
from hypothesis import given
from hypothesis import strategies as st
from torch import nn
from torch.overrides import TorchFunctionMode

from distsgd import DistributedOptimizer
from distsgd.algorithms.compression.power_sgd import orthonormal


def random_matrix(rows, columns, seed):
    return torch.randn(rows, columns, generator=torch.Generator().manual_seed(seed))


@given(st.integers(1, 7), st.integers(0, 1000))
def test_spare_columns_do_not_depend_on_the_order_of_rounding(rank, seed):
    P = random_matrix(64, rank, seed) @ random_matrix(rank, 8, seed + 1)
    order = torch.cat([torch.arange(8), torch.arange(63, 7, -1)])  # the same problem, with other sums
    torch.testing.assert_close(orthonormal(P[order]), orthonormal(P)[order], rtol=0, atol=1e-3)


def test_a_matrix_of_full_rank_keeps_torchs_bits():
    assert torch.equal(orthonormal(P := random_matrix(64, 8, 0)), torch.linalg.qr(P).Q)


def after_drifting(factor):
    torch.manual_seed(0)
    model = nn.Linear(32, 32)
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model, "allreduce")
    with warnings.catch_warnings(record=True, action="always") as said:
        model(torch.randn(4, 32)).square().mean().backward()
        optimizer.step()
        model.weight.data *= factor if dist.get_rank() else 1
        optimizer.finish()
    return model.weight.detach(), sum("drifted apart in weight," in str(each.message) for each in said)


@pytest.mark.multiproc
@pytest.mark.parametrize(("factor", "warns"), [(1 + 1e-6, 0), (1.001, 1), (-1.0, 1)])
def test_only_a_drift_beyond_rounding_gets_a_warning_and_any_is_averaged_away(factor, warns):
    (first, said), (second, _) = run_processes(after_drifting, 2, factor)
    assert torch.equal(first, second)
    assert said == warns


class DividingLikeCuda(TorchFunctionMode):
    """CUDA multiplies by the inverse of a plain number."""

    def __torch_function__(self, function, types, args=(), kwargs=None):
        if function.__name__ in ("div", "div_", "__truediv__") and isinstance(args[1], int):
            return getattr(args[0], "mul_" if function.__name__ == "div_" else "mul")(1 / args[1])
        return function(*args, **kwargs or {})


def final_weights(steps):
    torch.manual_seed(0)
    model = nn.Linear(32, 32)
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model, "sgp" if steps else "local_sgd")
    for step in range(steps or 1):
        (steps * model(random_matrix(4, 32, 3 * step + dist.get_rank())).square().mean()).backward()
        optimizer.step()
    with DividingLikeCuda() if dist.get_rank() else nullcontext():
        optimizer.finish()
    return model.weight.detach()


@pytest.mark.multiproc
@pytest.mark.parametrize("steps", [0, 2], ids=["equal workers", "unequal workers"])
def test_three_workers_end_with_the_same_bits_although_their_devices_divide_differently(steps):
    first, *others = run_processes(final_weights, 3, steps)
    assert all(torch.equal(first, each) for each in others)
