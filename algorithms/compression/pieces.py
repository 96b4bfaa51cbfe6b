"""Read and write long vectors a piece at a time, so that nothing of their size has to be allocated.

Pieces begin at multiples of `ALIGNED`. A CPU's kernels then treat each value as they would in the whole vector, and
give the same bits.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import NamedTuple, Protocol

import torch
from torch import Tensor

ALIGNED = 128
CPU_PIECE = 1 << 18  # values that fit into a core's cache, together with what is computed from them
GPU_PIECE, GPU_PIECES = 1 << 20, 64  # a GPU takes at least so many values at once, and at most so many pieces
_takes_all = ContextVar("takes_all", default=False)
Kept = list[tuple[slice, Sequence[Tensor]]]  # the messages that give a mean: each with the columns that it is for


class Readable(Protocol):
    """A flat vector that is only read, by slices."""

    @property
    def dtype(self) -> torch.dtype: ...

    @property
    def device(self) -> torch.device: ...

    def __len__(self) -> int: ...

    def __getitem__(self, place: slice, /) -> Tensor: ...


class Sliced(Readable, Protocol):
    """A flat vector that is only read and written by slices. A tensor is one."""

    def __setitem__(self, place: slice, values: Tensor, /) -> None: ...


def cut(whole: slice, width: int, block: int = 1) -> list[slice]:
    """Cut a range into pieces of whole blocks. A very short rest stays with the last piece.

    >>> [(piece.start, piece.stop) for piece in cut(slice(0, 520), 200)]
    [(0, 256), (256, 520)]
    """
    width += -width % math.lcm(ALIGNED, block)
    starts = range(whole.start, max(whole.stop - ALIGNED, whole.start) + 1, width)
    return [slice(start, whole.stop if start == starts[-1] else start + width) for start in starts]


def pieces_on(device: torch.device, whole: slice, rows: int = 1, block: int = 1, on_gpu: int = 0) -> list[slice]:
    """Cut a range of columns into pieces of the size at which this device computes best.

    Work that takes many kernels says in `on_gpu` how many columns a GPU should at least take at once.
    """
    size = (whole.stop - whole.start) * rows
    if device.type == "cpu":
        values = CPU_PIECE
    else:
        values = size if _takes_all.get() else max(GPU_PIECE, size // GPU_PIECES, on_gpu * rows)
    return [whole] if size <= values else cut(whole, -(-values // rows), block)


@contextmanager
def as_one_piece() -> Iterator[None]:
    """Let a GPU take each vector at once, so that it can stand for one piece of a longer vector."""
    before = _takes_all.set(True)
    try:
        yield
    finally:
        _takes_all.reset(before)


def staged(x: Tensor, device: torch.device) -> Tensor:
    """Return x on the device that computes. It may be in host memory."""
    return x if x.device == device else x.to(device, non_blocking=x.is_cpu)


class Change:
    """The vector `since - x`. Writing a change to it sets x to `since - change`."""

    def __init__(self, since: Tensor | float, x: Sliced) -> None:
        self.since, self.x, self.device = since, x, x.device
        self.dtype = torch.promote_types(since.dtype, x.dtype) if isinstance(since, Tensor) else x.dtype

    def __len__(self) -> int:
        return len(self.x)

    def __getitem__(self, place: slice) -> Tensor:
        return self._since(place) - self.x[place]

    def __setitem__(self, place: slice, values: Tensor) -> None:
        since = self._since(place)
        if isinstance(self.x, Tensor) and isinstance(since, Tensor):  # this saves a pass
            torch.sub(since, values, out=self.x[place])
        else:
            self.x[place] = since - values

    def read_into(self, out: Tensor, place: slice) -> Tensor:
        return torch.sub(self._since(place), self.x[place], out=out)

    def _since(self, place: slice) -> Tensor | float:
        return staged(self.since[place], self.device) if isinstance(self.since, Tensor) else self.since


class Rows:
    """A vector as a matrix, whose rows are the given places. Short rows are padded with zeros."""

    def __init__(self, x: Sliced, places: Sequence[tuple[int, int]], length: int) -> None:
        self.x, self.places, self.length = x, places, length

    @classmethod
    def of(cls, x: Sliced, count: int, length: int) -> Rows:
        """Cut x into consecutive rows."""
        return cls(x, [(row * length, min((row + 1) * length, len(x))) for row in range(count)], length)

    def read(self, columns: slice, padding: int = 0, spare: Tensor | None = None) -> Tensor:
        """Return a copy of some columns, followed by `padding` columns of zeros. It uses a `spare` vector that fits."""
        shape = len(self.places), columns.stop - columns.start + padding
        if spare is not None and spare.dtype == self.x.dtype and len(spare) >= math.prod(shape):
            matrix = spare[: math.prod(shape)].view(shape)
        else:
            matrix = torch.empty(shape, dtype=self.x.dtype, device=self.x.device)
        for row, place in self._rows_of(matrix, columns):
            length = place.stop - place.start
            if isinstance(self.x, Change):  # this saves a pass
                self.x.read_into(row[:length], place)
            else:
                row[:length] = self.x[place]
            if length < len(row):
                row[length:] = 0
        return matrix

    def write(self, columns: slice, matrix: Tensor) -> None:
        for row, place in self._rows_of(matrix, columns):
            self.x[place] = row[: place.stop - place.start]

    def of_row(self, row: int, columns: slice, spare: Tensor) -> Tensor:
        """Return some columns of one row, to read them. If they have to be computed, they may go into `spare`."""
        place = self._place(row, columns)
        missing = columns.stop - columns.start - (place.stop - place.start)
        if missing:
            return torch.nn.functional.pad(self.x[place], (0, missing))
        return self.x.read_into(spare, place) if isinstance(self.x, Change) else self.x[place]

    def set_row(self, row: int, columns: slice, values: Tensor) -> None:
        place = self._place(row, columns)
        self.x[place] = values[: place.stop - place.start]

    def _place(self, row: int, columns: slice) -> slice:
        start, stop = self.places[row]
        return slice(min(start + columns.start, stop), min(start + columns.stop, stop))

    def _rows_of(self, matrix: Tensor, columns: slice) -> list[tuple[Tensor, slice]]:
        if matrix.shape[1] == self.length and self.places[-1][0] == (len(matrix) - 1) * self.length:
            return [(matrix.reshape(-1), slice(0, len(self.x)))]  # whole rows that follow each other
        return [(values, self._place(row, columns)) for row, values in enumerate(matrix)]


class Room(NamedTuple):
    """What a worker allows a compressed mean to do with its memory and its messages."""

    may_overwrite: Callable[[Tensor], bool] = lambda _: False
    offloads: bool = False  # keep the error feedback in pinned host memory
    splits_messages: bool = True
    may_retry: bool = False  # if a worker fails, the mean starts again with the old feedback
    most_messages: int | None = None  # in each phase of a mean, if a transport has its own limit
    kept: Kept | None = None  # a compression that `replays` appends its messages here

    def new(self, shape: Sequence[int], dtype: torch.dtype, device: torch.device) -> Tensor:
        """Allocate a tensor that is kept from one mean to the next."""
        if self.offloads:
            with suppress(RuntimeError):  # pinned memory may be scarce, as under WSL. Other memory is only slower
                return torch.empty(shape, dtype=dtype, device="cpu", pin_memory=True)
        return torch.empty(shape, dtype=dtype, device="cpu" if self.offloads else device)

    def instead_of(self, old: Tensor | None, shape: Sequence[int], like: Sliced) -> Tensor:
        """Return the tensor that takes the next values of `old`. If possible, that is `old` itself."""
        if old is not None and old.dtype == like.dtype and self.may_overwrite(old):
            return old
        return self.new(shape, like.dtype, like.device)
