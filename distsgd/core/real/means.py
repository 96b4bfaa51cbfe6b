"""Averages long vectors in place, a piece at a time. A vector holds valid values even if a worker fails meanwhile.

gloo's ring cuts a vector into one chunk per member, and adds each chunk in another order. A piece takes some values
from every chunk, so that it gets the same bits as the whole vector would.
"""

from collections import deque
from collections.abc import Callable, Iterator

from torch import Tensor

from distsgd.algorithms.compression.pieces import Rows, Sliced
from distsgd.algorithms.worker import Handle
from distsgd.core.real.driver import drive

MEAN_PIECE, MEAN_PIECES = 1 << 20, 20  # a piece has at least so many values, and a model at most so many pieces
UNDER_WAY = 2  # pieces
ELASTIC_UNDER_WAY = 4  # these fill a long link. Each takes up to three times its size, so 0.6 of a model in all
SEGMENT_BYTES = 1 << 20  # of gloo's ring


def piece_of(length: int) -> int:
    return max(MEAN_PIECE, -(-length // MEAN_PIECES))


def ring_chunk(length: int, itemsize: int, members: int) -> int:
    """Return how many values of a vector gloo's ring gives to each member. The last ones may get fewer."""
    segments = max(2, -(-length * itemsize // (SEGMENT_BYTES * members)))
    return segments * -(-length // (segments * members))


class MeansInPieces:
    """Averages vectors of `length` values in all among `members` workers of `processes` processes each.

    `start` begins the mean of a piece, which it may overwrite. `wait` returns the value of its handle.
    """

    def __init__(
        self,
        start: Callable[[Tensor], Handle[Tensor]],
        members: int,
        processes: int,
        length: int,
        is_elastic: bool = False,
    ) -> None:
        self.start, self.members, self.processes = start, members, processes
        self.wait: Callable[[Handle[Tensor]], Tensor] = drive
        self._piece = piece_of(length)
        self._ahead = ((ELASTIC_UNDER_WAY if is_elastic else UNDER_WAY) - 1) * self._piece
        self._under_way: deque[tuple[Rows, slice, Tensor, Handle[Tensor]]] = deque()

    def add(self, x: Sliced) -> None:
        """Start on a vector. This waits while too much is under way."""
        for rows, columns, padding in self._pieces_of(x):
            spare = None
            while self._under_way and self._values_under_way() > self._ahead:
                spare = self._finish_oldest()
            piece = rows.read(columns, padding, spare).view(-1)
            self._under_way.append((rows, columns, piece, self.start(piece)))

    def end(self) -> None:
        """Wait until all vectors hold their means."""
        while self._under_way:
            self._finish_oldest()

    def _values_under_way(self) -> int:
        return sum(len(rows.places) * (columns.stop - columns.start) for rows, columns, *_ in self._under_way)

    def _finish_oldest(self) -> Tensor | None:
        """Return the piece if it can be used again. Fresh memory would cost as much time as copying to it."""
        rows, columns, piece, handle = self._under_way.popleft()
        rows.write(columns, (mean := self.wait(handle)).view(len(rows.places), -1))
        return piece if mean is piece else None

    def _pieces_of(self, x: Sliced) -> Iterator[tuple[Rows, slice, int]]:
        """Yield the columns of each piece, and how many zeros make gloo cut it between its rows."""
        has_order = self.members > 2 and len(x) > self._piece  # two numbers have the same sum in any order
        rows = self._chunks_of(x) if has_order else Rows.of(x, 1, len(x))
        widest = max(1, self._piece // len(rows.places))
        for start in range(0, max(1, rows.length), widest):  # even an empty shard: workers rejoin only after a mean
            width = padded = min(widest, rows.length - start)
            while has_order and padded != (chunk := ring_chunk(padded * self.members, x.dtype.itemsize, self.members)):
                padded = chunk
            yield rows, slice(start, start + width), padded - width

    def _chunks_of(self, x: Sliced) -> Rows:
        """Each process sends one share of x, which the ring cuts again."""
        shares = Rows.of(x, self.processes, -(-len(x) // self.processes))
        chunk = ring_chunk(shares.length, x.dtype.itemsize, self.members)
        starts = [(first + member * chunk, end) for first, end in shares.places for member in range(self.members)]
        return Rows(x, [(min(start, end), min(start + chunk, end)) for start, end in starts], chunk)


def average_in_place(
    x: Tensor, start: Callable[[Tensor], Handle[Tensor]], members: int, processes: int, is_elastic: bool = False
) -> Tensor:
    means = MeansInPieces(start, members, processes, len(x), is_elastic)
    means.add(x)
    means.end()
    return x
