"""Keeps copies of states in a temporary file, from which any thread can read them while the training goes on."""

import errno
import os
import shutil
import tempfile
import weakref
from typing import NamedTuple

import torch

from distsgd.core.elastic import packing
from distsgd.core.elastic.packing import Pieces, State
from distsgd.core.elastic.spool import SPARE_BYTES


class Shelf:
    """The file has no name, and vanishes with the last `Shelved` in it. Methods raise `OSError` if the disk fails."""

    def __init__(self) -> None:
        self._file, self.nbytes = tempfile.TemporaryFile(buffering=0), 0  # noqa: SIM115
        weakref.finalize(self, self._file.close).atexit = False  # an upload may still read it then

    def put(self, state: State) -> "Shelved":
        start = self.nbytes
        for piece in packing.packed(state):
            if shutil.disk_usage(tempfile.gettempdir()).free < SPARE_BYTES + len(piece):
                raise OSError(errno.ENOSPC, "it is almost full")
            rest = piece.numpy().data
            while rest:
                count = os.pwrite(self._file.fileno(), rest, self.nbytes)
                rest, self.nbytes = rest[count:], self.nbytes + count
        return Shelved(self, start, self.nbytes - start)

    def read(self, start: int, length: int) -> bytes:
        if len(found := os.pread(self._file.fileno(), length, start)) < length:
            raise OSError(errno.EIO, "a temporary file is too short")
        return found


class Shelved(NamedTuple):
    shelf: Shelf
    start: int
    nbytes: int

    def lengths(self) -> list[int]:
        """Return the bytes of each piece."""
        return [min(packing.PIECE_BYTES, self.nbytes - done) for done in range(0, self.nbytes, packing.PIECE_BYTES)]

    def pieces(self) -> Pieces:
        start = self.start
        for length in self.lengths():
            yield torch.frombuffer(bytearray(self.shelf.read(start, length)), dtype=torch.uint8)
            start += length
