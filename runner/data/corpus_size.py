"""Refuse a corpus that does not fit into memory, before it is read."""

import bz2
import gzip
import lzma
import resource
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

import psutil

from distsgd.core.resources import free_memory
from distsgd.runner.errors import DataError

HELD, PARSED = 3, 5  # bytes of memory for each byte of the corpus, and for each byte of the file that is being parsed
TRIED = 1 << 22  # unpacking this many bytes shows how well a file is compressed
REMEDY = "tokenize it into token files (*.bin), which are not read into memory: see docs/data.md"


def _open_zstd(file: BinaryIO) -> Any:
    from compression import zstd  # some builds of Python lack it

    return zstd.open(file, options={zstd.DecompressionParameter.window_log_max: 31})  # as with --long=31


PACKED: dict[tuple[bytes, ...], tuple[str, Callable[[BinaryIO], Any]]] = {  # the first bytes -> format and reader
    (b"\x1f\x8b",): ("gzip", gzip.open),  # dictzip's files too
    (b"BZh",): ("bzip2", bz2.open),
    (b"\xfd7zXZ\0",): ("xz", lzma.open),
    (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"): ("zstd", _open_zstd),  # pzstd writes the second
}


def room() -> int:
    """Return the bytes that this process can still get, within its control groups and `ulimit -v`."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    left = [] if limit == resource.RLIM_INFINITY else [limit - int(psutil.Process().memory_info().vms)]
    return max(0, min([free_memory(), *left]))


def check(root: str, paths: Sequence[Path], processes: int) -> None:
    """Refuse files that so many processes of this machine cannot read at the same time."""
    sizes = {path: path.stat().st_size for path in paths}
    largest = max(sizes, key=sizes.__getitem__)
    ratio = _unpacked_size(largest) / max(1, sizes[largest])
    total, most = ratio * sum(sizes.values()), ratio * sizes[largest]
    alone, together = HELD * total + PARSED * most, processes * HELD * total + PARSED * most
    if alone > room() or together > free_memory():
        size = f"{_gb(sum(sizes.values()))}" + (f", about {_gb(total)} unpacked" if ratio != 1 else "")
        need = f"{_gb(alone)} of memory" if alone > room() else f"{_gb(together)} of memory in {processes} processes"
        free = room() if alone > room() else free_memory()
        problem = f"the corpus has {size}. Reading it takes about {need}, and {_gb(free)} are free"
        raise DataError("dataset.root", root, problem, REMEDY)


def unpacked(stream: Any, path: Path) -> bytes:
    """Read a decompressing stream. Stop early if it is too large, which the start of a file may not show."""
    blocks = [stream.read(TRIED)]
    most = room() // (HELD + PARSED) if len(blocks[0]) == TRIED else TRIED
    while block := stream.read(TRIED):
        blocks.append(block)
        if TRIED * (len(blocks) - 1) > most:
            raise too_large([path], f"more than {_gb(most)} unpacked")
    return b"".join(blocks)


def too_large(paths: Sequence[Path], size: str = "") -> DataError:
    """Return the error for files whose size has misled `check`."""
    sizes = ", ".join(filter(None, [_gb(sum(path.stat().st_size for path in paths)), size]))
    name = paths[0] if len(paths) == 1 else "the corpus"
    return DataError("dataset.root", ..., f"{name} has {sizes}, and does not fit into memory", REMEDY)


def _unpacked_size(path: Path) -> float:
    """Estimate it from the start of the file. The reader reports a file that is damaged or needs pyarrow."""
    size = path.stat().st_size
    with suppress(Exception), path.open("rb") as file:  # each format has its own errors
        start = file.peek(8)
        if start.startswith(b"PAR1"):
            from pyarrow.parquet import read_metadata

            about = read_metadata(file)
            return max(size, int(sum(about.row_group(at).total_byte_size for at in range(about.num_row_groups))))
        for begins, (_, unpack) in PACKED.items():
            if start.startswith(begins):
                return len(unpack(file).read(TRIED)) * size / max(1, file.tell())
    return size


def _gb(size: float) -> str:
    return f"{size / 1e9:.3g} GB" if size >= 1e8 else f"{size / 1e6:.3g} MB"
