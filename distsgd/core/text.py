"""Read text files as editors and spreadsheets save them: UTF-8, Windows-1252, or UTF-16 and UTF-32 with their mark."""

import sys
from pathlib import Path

from distsgd.errors import ConfigError

ENCODINGS = ["utf_8", "utf_16", "utf_32", "cp1252"]
GUESSED = (
    "is not UTF-8, so it is read as Windows-1252, like any such file beside it; if that is wrong, save it as UTF-8"
)
_warned: set[Path] = set()


def read_text(path: Path) -> str:
    r"""Return the text of a file without byte-order marks, with \n as its line ending."""
    return decoded(path.read_bytes(), path)


def decoded(data: bytes, path: Path) -> str:
    """Return the text in the bytes of a file."""
    from charset_normalizer import from_bytes

    # With a sample of one byte, the first encoding that fits all bytes wins. A larger one misreads some valid UTF-8.
    match = from_bytes(
        data, steps=1, chunk_size=1, threshold=100, cp_isolation=ENCODINGS, preemptive_behaviour=False
    ).best()
    if match is None or "\0" in str(match):
        problem = "is not text (it contains null bytes, or has an unknown encoding)"
        raise ConfigError(path, ..., problem, "save it as UTF-8 (in a spreadsheet: CSV UTF-8), or restore a copy")
    if match.encoding == "cp1252" and path.parent not in _warned:  # a corpus may have thousands of such files
        _warned.add(path.parent)
        print(f"{path}: {GUESSED}", file=sys.stderr)
    return str(match).replace("\ufeff", "").replace("\r\n", "\n").replace("\r", "\n")
