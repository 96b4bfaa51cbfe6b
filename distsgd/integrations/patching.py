"""The ways in which distsgd changes a framework's objects. `supported.py` lists the private names among them."""

import functools
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from operator import getitem
from typing import Any

Around = Callable[..., Any]  # it gets the original as its first argument


class _Surrounded(functools.partial[Any]):
    """A replaced method. A pickled copy of its object, as in a loader's worker, gets the original back."""

    @property
    def __func__(self) -> Callable[..., Any]:
        """A scheduler takes its optimizer's `step` apart like this, to see when it is called."""
        return lambda _, *arguments, **options: self(*arguments, **options)

    def __reduce__(self) -> Any:
        return pickled_as(self.args[0])


def pickled_as(value: object) -> Any:
    """Return the result of a `__reduce__` that leaves this value in the object's place."""
    return getitem, ([value], 0)


def surround(owner: Any, name: str, around: Around) -> None:
    """Replace a method of one object, or a function of a module."""
    original = getattr(owner, name)
    vars(owner)[name] = functools.wraps(original)(_Surrounded(around, original))


def surround_in_class(kind: Any, name: str, around: Around) -> None:
    """Replace a method of all objects of a class. `around` gets the object as its second argument."""
    original = getattr(kind, name)

    @functools.wraps(original)
    def call(*arguments: Any, **options: Any) -> Any:
        return around(original, *arguments, **options)

    setattr(kind, name, call)


@contextmanager
def surrounded(owner: Any, name: str, around: Around) -> Iterator[None]:
    """Replace a method of a class or an object, or a function of a module, and restore it afterwards."""
    before = vars(owner).get(name)
    (surround_in_class if isinstance(owner, type) else surround)(owner, name, around)
    yield
    if before is None:
        delattr(owner, name)
    else:
        setattr(owner, name, before)


@contextmanager
def patched(owner: Any, values: Mapping[str, Any]) -> Iterator[None]:
    """Set attributes of an object or entries of a function's globals, and restore them afterwards."""
    own = owner if isinstance(owner, dict) else vars(owner)
    before = {name: own[name] for name in values if name in own}
    own.update(values)
    try:
        yield
    finally:
        for name in values:
            own.pop(name, None)
        own.update(before)
