"""Keeps distsgd's hooks out of a module that the script pickles or copies, as with `torch.save(model)`."""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from torch import nn


@contextmanager
def hiding_hooks(module: nn.Module) -> Iterator[None]:
    vars(module)["__getstate__"] = partial(_own_state, module)
    yield
    vars(module).pop("__getstate__", None)


def _own_state(module: nn.Module) -> dict[str, Any]:
    state = type(module).__getstate__(module)
    own = {name: each for name, each in state.items() if name != "__getstate__" and not _is_ours(type(each))}
    hooks = {name: each for name, each in own.items() if name.endswith("_hooks") and type(each) is OrderedDict}
    return own | {
        name: OrderedDict((key, hook) for key, hook in each.items() if not _is_ours(getattr(hook, "hook", hook)))
        for name, each in hooks.items()
    }


def _is_ours(code: object) -> bool:
    return str(getattr(code, "__module__", "")).startswith(("distsgd.own_loop.", "distsgd.integrations."))
