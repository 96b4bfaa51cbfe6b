"""The manual's table of methods agrees with the code."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest
import torch

from distsgd.runner.settings.identity import ledger

sys.path.insert(0, str(Path(__file__).parents[3] / "scripts"))
import method_table


def test_the_page_of_methods_is_up_to_date() -> None:
    page = method_table.PAGE.read_text()
    listed = re.findall(r"(?m)^\| `(\w+)` \|.*synchronous \|", page)  # a new method does not need a row
    assert {name for name in ledger() if re.fullmatch(r"algorithm/\w+", name)} <= {f"algorithm/{n}" for n in listed}
    assert page == method_table.replaced(page, listed), "python scripts/method_table.py --write"


@pytest.mark.parametrize(
    ("option", "reads", "writes", "messages", "reductions", "models"),
    [  # counted by hand
        ("allreduce", 0, 0, 0, 1, 1.5),  # a ring over 4 sends 2 x 3/4
        ("sgp", 3, 2, 1, 0, 1),  # p x, and x + the received vector
        ("sasgd", 2, 1, 0, 0.125, 0.1875),  # 7 of 8 steps gs + g, the last x - lr gs
        ("local_sgd", 0, 0, 0, 0.125, 0.1875),
    ],
)
def test_what_is_counted_is_what_the_code_does(
    option: str, reads: float, writes: float, messages: float, reductions: float, models: float
) -> None:
    [done], served = method_table.count(option)
    counted = [done.get(key, 0) for key in ("reads", "writes", "messages", "all-reduces")]
    assert counted == [reads, writes, messages, reductions]
    assert done["bytes"] / method_table.MODEL_BYTES == pytest.approx(models, rel=1e-6)
    assert not served


def test_views_are_free_and_what_is_made_is_written() -> None:
    x = torch.ones(method_table.DIMENSION)
    aten = torch.ops.aten
    assert method_table.is_view(aten.slice.Tensor)
    assert not method_table.is_view(aten.add.Tensor)
    assert not method_table.is_view(aten.add_.Tensor)
    assert method_table.vectors(x) == 1
    assert method_table.vectors(x[: method_table.DIMENSION // 2]) == 0.5
    assert method_table.vectors(x[: method_table.DIMENSION // 8]) == method_table.vectors(3.0) == 0
