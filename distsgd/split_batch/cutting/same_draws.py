"""Gives the parts of a batch the same samples and the same noise as the whole, so that their gradients can agree."""

import copy
from collections import deque
from collections.abc import Iterable, Mapping, MutableMapping
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

Draw = tuple[object, Tensor]  # the call with its numbers, and its result


def rows_of(whole: Any, part: Any, rows: range, samples: int) -> Any:
    """Return these rows of a batch of so many `samples`, in the shape of `part`, which may have less padding."""
    if isinstance(whole, Tensor) and isinstance(part, Tensor) and whole.dim() == part.dim():
        for dim, (size, own) in enumerate(zip(whole.shape, part.shape, strict=True)):
            if size * len(rows) == own * samples:
                whole = whole.narrow(dim, size * rows.start // samples, own)
                break
        whole = whole[tuple(map(slice, part.shape))]
        return whole.clone() if whole.shape == part.shape else part
    if isinstance(whole, Mapping) and isinstance(part, MutableMapping):
        found = copy.copy(part)
        found.update({key: rows_of(whole.get(key), each, rows, samples) for key, each in part.items()})
        return found
    if type(whole) is type(part) and type(part) in (list, tuple):
        if len(whole) != len(part):
            return copy.deepcopy(whole[rows.start : rows.stop])
        return type(part)(rows_of(*pair, rows, samples) for pair in zip(whole, part, strict=True))
    return part


class SameDraws(TorchDispatchMode):
    """Switches dropout off, and notes all other random draws. A part gets its `rows` of the `earlier` ones."""

    def __init__(self, earlier: Iterable[Draw], rows: range, samples: int) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.draws: list[Draw] = []
        self._earlier = deque(earlier)
        self._place = rows, samples

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        args, kwargs = [*args], dict(kwargs or {})
        for place, name in _dropout_rates(function):
            if place < len(args):
                args[place] = 0.0
            elif name in kwargs:
                kwargs[name] = 0.0
        result = function(*args, **kwargs)
        if torch.Tag.nondeterministic_seeded not in function.tags or _dropout_rates(function):
            return result
        if function.overloadpacket is torch.ops.aten.bernoulli_:  # the mask of a dropout
            return result.fill_(1)
        if isinstance(result, Tensor):
            call = function, [each for each in args if type(each) is int]  # indices into the batch have other limits
            if self._earlier and (earlier := self._earlier.popleft())[0] == call:
                result.copy_(rows_of(earlier[1], result, *self._place))
            self.draws.append((call, result.clone()))
        return result


@cache
def _dropout_rates(function: Any) -> list[tuple[int, str]]:
    """Return the place and the name of each such parameter."""
    names = ("dropout", "dropout_p", *["p"] * ("dropout" in function.__name__))
    return [(place, each.name) for place, each in enumerate(function._schema.arguments) if each.name in names]
