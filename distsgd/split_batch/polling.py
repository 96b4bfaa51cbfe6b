"""The few numbers that the machines exchange inside a step. All their processes call each function together."""

import zlib
from collections.abc import Sequence
from typing import cast

import torch
from torch import Tensor

from distsgd.own_loop.stepper import Stepper


def poll(stepper: Stepper, row: Sequence[float]) -> dict[int, list[float]]:
    """Return the row of each machine's first process, by rank.

    It counts as a message of the coming step, so a machine that evaluates alone does not wait for this one.
    """
    transport = stepper.reduction.transport
    assert transport is not None
    worker = stepper.worker
    own = torch.tensor(row, dtype=torch.float64, device="cpu")
    with stepper.watch:
        own = transport.local.rows(own)[: len(row)]
        rows = worker.wire.timed(lambda: transport.sum_now(own, "gather", worker.step + 1)).rows()
        return {rank: rows[rank].tolist() for rank in transport.local.common(rows, worker.everyone.ranks)}


def inside(stepper: Stepper, row: Sequence[float]) -> list[float]:
    """Return the sum over this machine's processes."""
    assert stepper.reduction.transport is not None
    with stepper.watch:
        rows = stepper.reduction.transport.local.rows(torch.tensor([row], dtype=torch.float64, device="cpu"))
    return rows.sum(0).tolist()


def added_up(rows: dict[int, list[float]]) -> list[float]:
    return [*map(sum, zip(*rows.values(), strict=True))]


def of_first(stepper: Stepper, numbers: Tensor) -> Tensor:
    """Return the first machine's whole numbers. They are only sent if some machine has others."""
    transport = stepper.reduction.transport
    assert transport is not None
    while len({*map(tuple, (marks := poll(stepper, [len(numbers), zlib.crc32(numbers.numpy().data)])).values())}) > 1:
        first = min(marks)
        own = numbers if stepper.worker.rank == first else numbers.new_zeros(int(marks[first][0]))
        with stepper.watch:
            total: Tensor
            _, total, present = transport.sum_now(own)
            if transport.local.all(first in present):
                return cast("Tensor", total)
    return numbers
