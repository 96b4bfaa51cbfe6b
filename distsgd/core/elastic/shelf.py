"""Keeps copies of states in a temporary file, from which any thread can read them while the training goes on."""

import errno
import os
import shutil
import tempfile
import weakref
from collections.abc import Iterable
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.core.elastic import packing
from distsgd.core.elastic.packing import Pieces, State

SPARE_BYTES = 64 << 20  # stay free on the disk, which may also hold the workers' records


class Shelf:
    """The file has no name, and vanishes with the last `Shelved` in it. Methods raise `OSError` if the disk fails."""

    def __init__(self) -> None:
        self._file, self.nbytes = tempfile.TemporaryFile(buffering=0), 0  # noqa: SIM115
        weakref.finalize(self, self._file.close).atexit = False  # an upload may still read it then

    def put(self, state: State) -> "Shelved":
        return self.put_pieces(packing.packed(state))

    def put_pieces(self, pieces: Iterable[Tensor]) -> "Shelved":
        start = self.nbytes
        for piece in pieces:
            if shutil.disk_usage(tempfile.gettempdir()).free < SPARE_BYTES + len(piece):
                raise OSError(errno.ENOSPC, "it is almost full")
            rest = piece.numpy().data
            while rest:
                count = os.pwrite(self._file.fileno(), rest, self.nbytes)
                rest, self.nbytes = rest[count:], self.nbytes + count
        return Shelved(self, start, self.nbytes - start)

    def read(self, start: int, length: int) -> Tensor:
        piece = torch.empty(length, dtype=torch.uint8, device="cpu")
        if os.preadv(self._file.fileno(), [piece.numpy().data], start) < length:
            raise OSError(errno.EIO, "a temporary file is too short")
        return piece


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
            yield self.shelf.read(start, length)
            start += length
