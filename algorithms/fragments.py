"""Split a model into fragments of whole blocks of layers, for methods that send one fragment at a time."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Sequence
from typing import Any

import torch

from distsgd.algorithms.compression.scattered import Scattered
from distsgd.algorithms.worker import Layer, Vector

BLOCK = re.compile(r"(.*?\.)?([^.]*_)?\d+(?=\.|$)|.*(?=\.)|.*")
"""Matches a parameter's block (h.3 in h.3.attention.weight), or else its module (wte in wte.weight)."""


def part(x: Vector, places: Sequence[Sequence[int]]) -> Vector:
    """Concatenate the given [start, stop] ranges of x."""
    return torch.cat([x[first:last] for first, last in places])


def scattered(x: Vector, places: Sequence[Sequence[int]]) -> Any:
    """Return the given ranges of x as one vector, without copying them. Only `worker.update` can read it."""
    return Scattered([x[first:last] for first, last in places]) if isinstance(x, torch.Tensor) else part(x, places)


def with_part(x: Vector, places: Sequence[Sequence[int]], values: Vector) -> Vector:
    """Overwrite the given ranges of x, and return it."""
    begin = 0
    for first, last in places:
        x[first:last] = values[begin : begin + last - first]
        begin += last - first
    return x


class Copying:
    """Has a worker's `update` and `kept`, but always makes new vectors. It serves callers that have no worker."""

    def update(self, rule: Callable[..., Any], *vectors: Any) -> Any:
        return rule(*[each[:] if isinstance(each, Scattered) else each for each in vectors])

    def kept(self, x: Vector, over: Vector) -> Vector:
        return torch.clone(x)


COPYING = Copying()


def cut(layers: Sequence[Layer], fragments: int) -> list[list[list[int]]]:
    """Return the [start, stop] ranges of each fragment."""
    blocks: dict[str, list[list[int]]] = {}
    for layer in layers:
        places = blocks.setdefault(BLOCK.match(layer.name)[0], [[layer.place.start] * 2])  # type: ignore[index]
        if places[-1][1] != layer.place.start:
            places.append([layer.place.start] * 2)
        places[-1][1] = layer.place.stop
    if len(blocks) >= fragments > 1:
        return [[*itertools.chain(*[*blocks.values()][p::fragments])] for p in range(fragments)]
    end = layers[-1].place.stop
    return [[[end * p // fragments, end * (p + 1) // fragments]] for p in range(fragments)]
