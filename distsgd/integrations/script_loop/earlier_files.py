"""Keeps a script from overwriting its earlier checkpoints while it passes through completed epochs."""

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from distsgd.integrations import rank_files
from distsgd.integrations.patching import Around, patched
from distsgd.own_loop.ranks.watch import log

FABRIC = "lightning.fabric.plugins.io.torch_io"
IS_NEWER = (
    "distsgd: writes %s with the CURRENT weights, because the training is already past that point. "
    "If an earlier start or another machine has written that checkpoint, use that one"
)


class EarlierFiles:
    """The guard of one script's files, from its machine's first return until the end of the training."""

    def __init__(self, must_stay: Callable[[Path], bool]) -> None:
        self._must_stay = must_stay
        self.prepare: Callable[[], None] = lambda: None
        self._guarding = ExitStack()
        self._loans = ExitStack()

    def guard(self) -> None:
        self.stop_guarding()
        self._guarding.enter_context(keeping(self._must_stay, lambda: self.prepare()))

    def stop_guarding(self) -> None:
        self._guarding.close()

    @contextmanager
    def before_writing(self, prepare: Callable[[], None]) -> Iterator[None]:
        self.prepare = prepare
        try:
            yield
        finally:
            self.prepare = lambda: None

    def lend_folder(self, folder: Path) -> None:
        """Make the folder of a save that is left out, until the next epoch. The script may add files of its own."""
        if not folder.exists():
            folder.mkdir(parents=True, exist_ok=True)
            self._loans.callback(shutil.rmtree, folder, ignore_errors=True)

    def end_loans(self) -> None:
        self._loans.close()

    def close(self) -> None:
        self.end_loans()
        self.stop_guarding()


@contextmanager
def keeping(must_stay: Callable[[Path], bool], before_writing: Callable[[], None] = lambda: None) -> Iterator[None]:
    """`save_pretrained` and the like end in the functions that this replaces."""
    drafts = set()  # a script may write under another name first

    def stays(target: Any) -> bool:
        if is_kept := isinstance(target, str | os.PathLike) and _has_content(Path(target)) and must_stay(Path(target)):
            log.warning("distsgd: keeps the earlier %s, because the training is already past that point", target)
        return is_kept

    def warn_if_late(target: Any) -> None:
        if isinstance(target, str | os.PathLike) and must_stay(Path(target)):
            log.warning(IS_NEWER, target)

    def write(original: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        target = arguments[1] if len(arguments) > 1 else options.get("f")
        drafts.add(str(target))
        if stays(target):
            return None
        warn_if_late(target)
        before_writing()
        return original(*arguments, **options)

    def move(original: Callable[..., None], src: Any, dst: Any, **options: Any) -> None:
        if str(src) in drafts:
            if stays(dst):
                Path(src).unlink()
                return
            warn_if_late(dst)
        original(src, dst, **options)

    def delete(original: Callable[..., None], path: Any, *arguments: Any, **options: Any) -> None:
        if not (Path(os.fsdecode(path), rank_files.NAME.format(0)).exists() and stays(path)):
            original(path, *arguments, **options)

    arounds: dict[str, Around] = {"torch.save": write, "safetensors.torch.serialize_file": write}
    arounds |= {"os.replace": move, "os.rename": move, "shutil.rmtree": delete, "shutil.copyfile": write}
    arounds |= {f"{FABRIC}._atomic_save": write} if FABRIC in sys.modules else {}
    with ExitStack() as stack:
        for path, around in arounds.items():
            package, _, name = path.rpartition(".")
            with suppress(ImportError, AttributeError):
                module = import_module(package)
                stack.enter_context(patched(module, {name: partial(around, getattr(module, name))}))
        yield


def _has_content(path: Path) -> bool:
    """An empty file is only a draft that `tempfile` has made."""
    return path.is_dir() or (path.is_file() and path.stat().st_size > 0)


def numbers_in(path: Path) -> set[int]:
    """Return the numbers in the last two names of a path that may count steps or epochs.

    >>> numbers_in(Path("run-7/epoch_03/resnet50.pt"))
    {3}
    """
    return {int(each) for name in path.parts[-2:] for each in re.findall(r"(?:^|[-_=]|epoch|step)(\d+)", name)}
