"""Keeps a script from overwriting its earlier checkpoints while it passes through completed epochs."""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from distsgd.integrations.patching import patched
from distsgd.own_loop.watch import log

WRITERS = {"torch": "save", "safetensors.torch": "serialize_file"}  # `save_pretrained` and the like end in these


@contextmanager
def keeping(must_stay: Callable[[Path], bool]) -> Iterator[None]:
    def write(original: Callable[..., None], *arguments: Any, **options: Any) -> None:
        target = arguments[1] if len(arguments) > 1 else options.get("f")
        if isinstance(target, str | os.PathLike) and Path(target).is_file() and must_stay(Path(target)):
            log.warning("distsgd: keeps the earlier %s, because the training has already left this epoch", target)
        else:
            original(*arguments, **options)

    with ExitStack() as stack:
        for package, name in WRITERS.items():
            with suppress(ImportError, AttributeError):
                module = import_module(package)
                stack.enter_context(patched(module, {name: partial(write, getattr(module, name))}))
        yield


def numbers_in(path: Path) -> set[int]:
    """Return the numbers in the last two names of a path that may count steps or epochs.

    >>> numbers_in(Path("run-7/epoch_03/resnet50.pt"))
    {3}
    """
    return {int(each) for name in path.parts[-2:] for each in re.findall(r"(?:^|[-_=]|epoch|step)(\d+)", name)}
