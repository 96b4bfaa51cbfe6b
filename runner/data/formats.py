"""Recognises a file's format by its first bytes: decompresses it, reads parquet, or says how to convert it."""

from __future__ import annotations

import bz2
import gzip
import lzma
import re
import shlex
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from distsgd.runner.errors import DataError

PACKED: dict[bytes, Callable[[bytes], bytes]] = {
    b"\x1f\x8b": gzip.decompress,  # dictzip's files too
    b"BZh": bz2.decompress,
    b"\xfd7zXZ\0": lzma.decompress,
}
ZSTD = (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18")  # pzstd writes the second
PACKED_ENDINGS = (".gz", ".bz2", ".xz", ".dz", ".zst", ".zstd")
UNREADABLE = {
    rb"PK\x03\x04": "a zip archive; unpack it with `unzip {}`",
    rb"(?s).{257}ustar(\0|  \0)": "a tar archive; unpack it with `tar -xf {}`",
    rb"7z\xbc\xaf": "a 7z archive; unpack it with `7z x {}`",
    rb"Rar!\x1a": "a RAR archive; unpack it with `unrar x {}`",
    rb"\x04\x22\x4d\x18": "compressed with lz4; unpack it with `lz4 -d {}`",
    rb"%PDF-": "a PDF; convert it with `pdftotext {}`",
    rb"\{\\rtf": "rich text; convert it with `pandoc {} -f rtf -t plain -o text.txt`",
    rb"\xd0\xcf\x11\xe0": "a Word or Excel file; save it as plain text or as CSV UTF-8",
    rb"ARROW1\0|\xff{4}": "an Arrow file; export it with `to_parquet` of the library that wrote it",
    rb"\x80[\x02-\x05]": "a Python pickle; export its texts as JSON Lines",
    rb"SQLite format 3\0": "an SQLite database; export it with `sqlite3 -json {} 'select text from TABLE'`",
    rb"\x89PNG|\xff\xd8\xff|GIF8[79]a": "an image; move it elsewhere",
    rb"version https://git-lfs": "a Git LFS pointer; fetch the data with `git lfs pull`",
}
"""How a file begins -> what it is and what to do."""
ZIPPED = {
    **dict.fromkeys((".docx", ".odt", ".epub"), "a document; convert it with `pandoc {} -t plain -o text.txt`"),
    **dict.fromkeys((".xlsx", ".ods"), "a spreadsheet; save it as CSV UTF-8"),
    **dict.fromkeys((".npz", ".pt", ".pth"), "an archive of arrays; save the tokens with `numpy.save`"),
}
"""Formats that are zip archives inside."""


def unpacked_name(path: Path) -> Path:
    """The path without the ending of its compression: a.json for a.json.gz."""
    return path.with_suffix("") if path.suffix.lower() in PACKED_ENDINGS else path


def content(path: Path) -> bytes:
    """The bytes of a file, decompressed.

    Raises:
        DataError: the file cannot be read, or has to be converted first.
    """
    quoted = shlex.quote(str(path))
    try:
        data = path.read_bytes()
        data = next((unpack(data) for begin, unpack in PACKED.items() if data.startswith(begin)), data)
    except (OSError, EOFError, ValueError, lzma.LZMAError, zlib.error) as error:
        raise DataError(f"dataset.root: {path} cannot be read ({error})") from error
    if data.startswith(ZSTD):
        with _pyarrow(path, "zstd", f"unpack it with `zstd -d --long=31 {quoted}`") as pyarrow:
            data = pyarrow.CompressedInputStream(pyarrow.BufferReader(data), "zstd").read()
    for begin, what in UNREADABLE.items():
        if re.match(begin, data):
            advice = ZIPPED.get(path.suffix.lower(), what).format(quoted)
            raise DataError(f"dataset.root: {path} is {advice}. Then name only the text files, as in 'texts/*.txt'")
    return data


def is_parquet(path: Path, data: bytes) -> bool:
    """Whether the content or the name says so; a download that was cut short has only the name."""
    return data[:4] == data[-4:] == b"PAR1" or path.suffix.lower() == ".parquet"


def parquet_column(path: Path, data: bytes, choose: Callable[[list[str]], str]) -> list[Any]:
    """The values of the column that `choose` picks from the names of all columns."""
    query = f"copy (from '{path}') to 'texts.jsonl'"
    with _pyarrow(path, "parquet", f'convert it with `duckdb -c "{query}"`') as pyarrow:
        file = pyarrow.parquet.ParquetFile(pyarrow.BufferReader(data))
        return [*file.read([choose(file.schema_arrow.names)], use_threads=False).column(0).to_pylist()]


@contextmanager
def _pyarrow(path: Path, kind: str, otherwise: str) -> Iterator[Any]:
    """Yields the package pyarrow, and turns its absence and its errors into a DataError."""
    about = f"dataset.root: {path} is a {kind} file"
    try:
        import pyarrow.parquet
    except ImportError as error:
        raise DataError(f"{about}, which needs pyarrow; pip install 'distsgd[text]', or {otherwise}") from error
    try:
        yield pyarrow
    except (OSError, pyarrow.ArrowException) as error:
        raise DataError(f"{about} that cannot be read ({error}); download it again, or {otherwise}") from error
