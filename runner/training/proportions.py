"""How much of a network a message holds, where the clock tells the time of another one than that which learns.

Messages are charged in proportion to the vectors here. What some methods and compressions send of a layer depends on
its shape, though, and large networks have others than small ones: `cost.network` says which.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from distsgd.runner.build import build
from distsgd.runner.layered import Layer, placed
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.compression.encoding import Compression
    from distsgd.algorithms.worker import Algorithm
    from distsgd.runner.problem import Problem


def whole_bytes(config: Config, problem: Problem, algorithm: Algorithm, compression: Compression | None) -> int:
    """So many bytes here stand for a whole vector of the network whose time is told; mostly those of one here."""
    own: int = problem.x0.nbytes
    network = config.cost.get("network")
    share_by_shape = getattr(compression or algorithm, "share_by_shape", None)
    if network is None or share_by_shape is None or config.cost["message_bytes"] is None:  # a cost of time alone
        return own
    with torch.device("meta"):
        model = build(network, "cost.network")
    theirs = [Layer(name, parameter.shape, embeds=False) for name, parameter in model.named_parameters()]
    ratio: float = share_by_shape(placed(problem.layers)) / share_by_shape(placed(theirs))
    return round(own * ratio)
