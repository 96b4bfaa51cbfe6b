"""Shows a method one worker's vector, while each operation on it acts on all rows of a matrix.

This is what `torch.vmap` does for a function. A method is a coroutine that keeps its vectors from step to step, so it
needs the parts of `vmap` separately. Whatever would tell the rows apart, such as `if x.norm() > 1`, raises an error.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

from torch import Tensor
from torch._C import _functorch

F = TypeVar("F", bound=Callable[..., Any])
LEVEL = 1  # no other transform is active
RANDOMNESS = "same"  # a method that cannot read its rank seeds a generator alike on all workers
# torch loops over the rows in that case, as separate workers would
_functorch._set_vmap_fallback_warning_enabled(False)  # type: ignore[attr-defined]


class NotStackableError(Exception):
    """The method needs separate workers. The message says why."""


def by_rows(rows: int, function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a method's own code."""
    _functorch._vmap_increment_nesting(rows, RANDOMNESS)
    try:
        return function(*arguments)
    finally:
        _functorch._vmap_decrement_nesting()


def on_matrices(method: F) -> F:
    """Let a worker's method take and return matrices, although its caller has vectors."""

    @wraps(method)
    def call(worker: Any, *arguments: Any, **keywords: Any) -> Any:
        _functorch._vmap_decrement_nesting()
        try:
            named = {name: matrices(each, worker.rows) for name, each in keywords.items()}
            return vectors(method(worker, *matrices(arguments, worker.rows), **named))
        finally:
            _functorch._vmap_increment_nesting(worker.rows, RANDOMNESS)

    return cast("F", call)


def has_rows(x: Tensor) -> bool:
    """Return whether x is the vector of a matrix, and not an ordinary tensor that all workers share."""
    return _functorch.is_batchedtensor(x)


def matrices(value: Any, rows: int) -> Any:
    """Return the matrix of a vector, also inside tuples and lists."""
    if isinstance(value, Tensor):
        return _functorch._remove_batch_dim(value, LEVEL, rows, 0)
    return type(value)([matrices(each, rows) for each in value]) if type(value) in (tuple, list) else value


def vectors(value: Any) -> Any:
    """Undo `matrices`."""
    if isinstance(value, Tensor):
        return _functorch._add_batch_dim(value, 0, LEVEL)
    return type(value)([*map(vectors, value)]) if type(value) in (tuple, list) else value
