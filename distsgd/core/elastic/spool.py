"""Keeps an arriving state in a temporary file, while the worker still needs its memory for its own state."""

import contextlib
import errno
import logging
import os
import shutil
import tempfile
import weakref
from collections import deque
from typing import IO

import torch
from torch import Tensor

from distsgd.core.elastic.packing import Pieces, in_memory

SPARE_BYTES = 64 << 20  # stay free on the disk, which may also hold the workers' records
MAPPED_BYTES = 1 << 18  # a smaller tensor is not worth a file
log = logging.getLogger("distsgd")


class Spool:
    """Takes all pieces at once, and gives each back once. A state of one piece needs no file."""

    def __init__(self, pieces: Pieces) -> None:
        self._kept = deque[Tensor | int]()  # a piece, or its length in the file
        self._file: IO[bytes] | None = None
        has_disk = True
        for piece in pieces:
            if has_disk and self._kept:
                has_disk = self._write(piece)
                self._kept.append(len(piece) if has_disk else piece)
            else:
                self._kept.append(piece)

    def pieces(self) -> Pieces:
        with self._file or contextlib.nullcontext():
            if self._file is not None:
                self._file.seek(0)
            while self._kept:
                each = self._kept.popleft()
                yield self._read(each) if isinstance(each, int) else each

    def _write(self, piece: Tensor) -> bool:
        """Return False if the disk fails. All pieces are then back in memory, and the file is gone."""
        try:
            if self._file is None:
                self._file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
                weakref.finalize(self, self._file.close)
            if shutil.disk_usage(tempfile.gettempdir()).free < SPARE_BYTES + len(piece):
                raise OSError(errno.ENOSPC, "it is almost full")
            rest = piece.numpy().data
            while rest:
                rest = rest[self._file.write(rest) :]
        except OSError as error:
            log.warning(
                "distsgd: the temporary folder %s cannot hold another worker's state (%s), so this worker keeps it in "
                "memory beside its own. To avoid that, set TMPDIR to a disk with more room",
                tempfile.tempdir or "/tmp",
                error.strerror,
            )
            self._kept, self._file = deque(self.pieces()), None
            return False
        return True

    def _read(self, length: int) -> Tensor:
        assert self._file is not None
        piece = torch.empty(length, dtype=torch.uint8, device="cpu")
        rest = piece.numpy().data
        while rest:
            if not (count := self._file.readinto(rest)):  # type: ignore[attr-defined]
                raise OSError(errno.EIO, "the temporary file with another worker's state is too short")
            rest = rest[count:]
        return piece


def in_a_file(like: Tensor) -> Tensor:
    """Return a tensor in a temporary file, if the disk has room. It takes no memory beside the state it replaces."""
    if like.nbytes >= MAPPED_BYTES and hasattr(os, "posix_fallocate"):  # macOS lacks it
        with contextlib.suppress(OSError, RuntimeError), tempfile.NamedTemporaryFile() as file:
            os.posix_fallocate(file.fileno(), 0, like.nbytes)
            row = torch.from_file(file.name, shared=True, size=like.numel(), dtype=like.dtype, device="cpu")
            return row if like.dim() == 1 else row.as_strided(like.shape, like.stride())  # a view is never overwritten
    return in_memory(like)
