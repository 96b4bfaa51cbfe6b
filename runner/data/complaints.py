"""Find out which images the decoders complain about. libjpeg prints to file descriptor 2, and names no file."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, suppress

import numpy as np

from distsgd.runner.data import decoding
from distsgd.runner.data.files import note
from distsgd.runner.errors import DataError


class Listener:
    """Decodes images in any number of threads, while file descriptor 2 is redirected to the file `heard`."""

    def __init__(self, heard: int) -> None:
        self._heard = heard
        self._suspects: set[str] = set()  # the images that were being decoded when something was printed

    def decode(self, content: bytes, path: str) -> np.ndarray:
        before = self._size()
        pixels = decoding.decode(content, path)
        if self._size() > before:
            self._suspects.add(path)
        return pixels

    def name_files(self) -> list[str]:
        """Decode the suspects again, one at a time, and note each complaint. Return all other printed lines."""
        lines, named = self._since(0), set[str]()
        for path in sorted(self._suspects):
            before = self._size()
            with suppress(DataError):
                decoding.read(path)
            if said := self._since(before):
                note(f"{path} is used, but may be damaged ({'; '.join(dict.fromkeys(said))})")
                named.update(said)
        return [line for line in lines if line not in named]

    def _size(self) -> int:
        return os.fstat(self._heard).st_size

    def _since(self, start: int) -> list[str]:
        return os.pread(self._heard, self._size() - start, start).decode(errors="replace").splitlines()


@contextmanager
def listening() -> Iterator[Listener]:
    """Turn the decoders' complaints during the block into notes. Python's `sys.stderr` still reaches the user."""
    with ExitStack() as stack:
        heard = stack.enter_context(tempfile.TemporaryFile())
        real = stack.enter_context(os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace"))
        with suppress(OSError, AttributeError):  # a replaced stream may have no descriptor
            if sys.stderr.fileno() == 2:
                stack.enter_context(redirect_stderr(real))
        stack.callback(os.dup2, real.fileno(), 2)
        os.dup2(heard.fileno(), 2)
        yield (listener := Listener(heard.fileno()))
        real.writelines(f"{line}\n" for line in listener.name_files())
