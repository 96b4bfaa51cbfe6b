"""Local SGD: workers take local steps, then average their parameters. Stich, ICLR 2019, arXiv:1805.09767.

    H times:  x_i <- x_i - lr step(g(x_i))
    x_i <- mean_j x_j

The same method is K-AVG (Zhou & Cong, IJCAI 2018, arXiv:1708.01012), with K for H. Momentum is kept at an average.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from distsgd.algorithms.blocks import Blocks
from distsgd.algorithms.worker import Symbols


@dataclass
class LocalSGD(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, or K: local steps between averages.
        momentum: keep or reset the local optimizer's state at an average.
        base: the method that takes the local steps.
    """

    paper_symbols: ClassVar[Symbols] = {"H": "period", "K": "period", "tau": "period"}
    steps_in_place = reuses_memory = replays = True
    reads_start = False
