"""Scales message sizes from the trained model to the model that `cost` describes."""

from collections.abc import Sequence

import torch

from distsgd.algorithms import worker
from distsgd.algorithms.compression.encoding import Compression
from distsgd.algorithms.worker import Algorithm
from distsgd.core.conf.build import build
from distsgd.core.layers import Layer, placed
from distsgd.runner.problems.problem import Problem
from distsgd.runner.settings.schema import Config


def whole_bytes(config: Config, problem: Problem, algorithm: Algorithm, compression: Compression | None) -> int:
    """Return how many bytes of real messages are charged as one `cost.message_bytes`.

    Usually that is the size of the trained model. But the compression ratio of methods such as PowerSGD depends on the
    shapes of the layers, so the size is corrected for the layers of `cost.network`.
    """
    own: int = problem.x0.nbytes
    network = config.cost.get("network")
    share_by_shape = getattr(compression or algorithm, "share_by_shape", None)
    if network is None or share_by_shape is None or config.cost["message_bytes"] is None:
        return own
    ratio: float = share_by_shape(placed(problem.layers)) / share_by_shape(modelled_layers(config))
    return round(own * ratio)


def modelled_layers(config: Config) -> list[worker.Layer]:
    """Return the layers of `cost.network`."""
    with torch.device("meta"):
        model = build(config.cost["network"], "cost.network")
    return placed(Layer(name, parameter.shape, embeds=False) for name, parameter in model.named_parameters())


def of_shapes(shapes: Sequence[Sequence[int]]) -> torch.nn.Module:
    """Return a `cost.network` that consists only of parameters with these shapes."""
    return torch.nn.ParameterList(torch.empty(tuple(shape)) for shape in shapes)
