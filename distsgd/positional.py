"""Keeps the positional arguments of dataclasses on which two releases disagree."""

import dataclasses
import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar

_Class = TypeVar("_Class", bound=type)


def also_by_position(*names: str) -> Callable[[_Class], _Class]:
    """Let a dataclass take these keyword-only fields by position too, as release 57859a6d did.

    They are keyword-only so that they do not shift the fields of a subclass that was written before them.
    A subclass with fields of its own therefore takes them only by name.
    """

    def decorate(kind: Any) -> Any:
        order = [each.name for each in dataclasses.fields(kind) if not each.kw_only or each.name in names]
        generated = _positional(kind.__init__)
        kind.__init__ = _taking(order, kind.__init__)
        kind.__match_args__ = tuple(order)  # type: ignore[misc]

        @wraps(kind.__init__)
        def new(cls: Any, *arguments: Any, **_: Any) -> Any:
            # `@dataclass` generates an `__init__` also for a subclass that adds no field, and calls no hook after that.
            if cls is not kind and len(arguments) > len(generated) and _positional(cls.__init__) == generated:
                cls.__init__ = _taking(order, cls.__init__, usual=len(generated))
            return super(kind, cls).__new__(cls)

        kind.__new__ = staticmethod(new)
        return kind

    return decorate


def _positional(init: Callable[..., None]) -> list[str]:
    _, *parameters = inspect.signature(init).parameters.values()
    return [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]


def _taking(order: list[str], init: Callable[..., None], usual: int = 0) -> Callable[..., None]:
    """Return an `__init__` that takes its positional arguments in this order, if there are more than `usual`."""
    others = dict(inspect.signature(init).parameters)
    first = [others.pop(name).replace(kind=inspect.Parameter.POSITIONAL_OR_KEYWORD) for name in ["self", *order]]

    @wraps(init)
    def reordered(self: Any, *arguments: Any, **named: Any) -> None:
        if len(arguments) <= usual:
            return init(self, *arguments, **named)
        if len(arguments) > len(order):
            raise TypeError(f"{type(self).__name__} takes at most {len(order)} positional arguments")
        return init(self, **dict(zip(order, arguments, strict=False)), **named)

    vars(reordered)["__signature__"] = inspect.Signature([*first, *others.values()])
    return reordered
