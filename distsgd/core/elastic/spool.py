"""Keeps an arriving state in a temporary file, while the worker still needs its memory for its own state."""

import contextlib
import logging
import os
import tempfile
from collections import deque
from itertools import islice

import torch
from torch import Tensor

from distsgd.core.elastic.packing import Pieces, in_memory
from distsgd.core.elastic.shelf import Shelf, Shelved

MAPPED_BYTES = 1 << 18  # a smaller tensor is not worth a file
log = logging.getLogger("distsgd")


class Spool:
    """Takes all pieces at once, and gives each back once. A state of one piece needs no file."""

    def __init__(self, pieces: Pieces) -> None:
        self._kept = deque[Tensor | Shelved](islice(pieces, 1))
        shelf = None
        for piece in pieces:
            try:
                shelf = shelf or Shelf()
                self._kept.append(shelf.put_pieces([piece]))
            except OSError as error:
                log.warning(
                    "distsgd: the temporary folder %s cannot hold another worker's state (%s), so this worker keeps it "
                    "in memory beside its own. To avoid that, set TMPDIR to a disk with more room",
                    tempfile.tempdir or "/tmp",
                    error.strerror,
                )
                self._kept, shelf = deque([*self.pieces(), piece]), None  # this frees the disk at once
                break
        self._kept.extend(pieces)

    def pieces(self) -> Pieces:
        while self._kept:
            each = self._kept.popleft()
            yield from each.pieces() if isinstance(each, Shelved) else [each]


def in_a_file(like: Tensor) -> Tensor:
    """Return a tensor in a temporary file, if the disk has room. It takes no memory beside the state it replaces."""
    if like.nbytes >= MAPPED_BYTES and hasattr(os, "posix_fallocate"):  # macOS lacks it
        with contextlib.suppress(OSError, RuntimeError), tempfile.NamedTemporaryFile() as file:
            os.posix_fallocate(file.fileno(), 0, like.nbytes)
            row = torch.from_file(file.name, shared=True, size=like.numel(), dtype=like.dtype, device="cpu")
            return row if like.dim() == 1 else row.as_strided(like.shape, like.stride())  # a view is never overwritten
    return in_memory(like)
