"""Read text files as editors and spreadsheets save them: in Unicode, or in a code page of Windows."""

import re
import sys
from pathlib import Path

from distsgd.errors import ConfigError

UNICODE = ["ascii", "utf-8", "utf-8-sig", "utf-16", "utf-32"]
CODE_PAGES = ["cp1252", "cp1251", "gb18030", "cp932", "cp949"]  # with more, short files from Excel are misread
NOT_ASCII = re.compile(rb"[\x80-\xff]")
SAMPLE, BEFORE = 16_384, 30  # bytes. The sample begins shortly before the first that is not ASCII
SAVE = "save it as UTF-8 (in a spreadsheet: CSV UTF-8)"
_told: set[tuple[Path, str]] = set()


def read_text(path: Path) -> str:
    r"""Return the text of a file without byte-order marks, with \n as its line ending."""
    return decoded(path.read_bytes(), path)


def decoded(data: bytes, path: Path) -> str:
    """Return the text in the bytes of a file. A sample tells the encoding, and all bytes must fit that."""
    from chardet import detect

    start = max(0, first.start() - BEFORE) if (first := NOT_ASCII.search(data)) else 0
    sample = data[start : start + 2 * SAMPLE]  # more than it reads, so it knows that the text goes on
    guess = detect(sample, max_bytes=SAMPLE, include_encodings=[*UNICODE, *CODE_PAGES], no_match_encoding=None)
    encoding = (guess["encoding"] or "utf-8").lower()
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        place = len(data) - len(error.object) + error.start  # the codec may have dropped a byte-order mark
        line = data[:place].decode(encoding, "ignore").count("\n") + 1
        problem = f"is read as {encoding}, but has a cut or damaged letter in line {line}, at byte {place}"
        raise ConfigError(path, ..., problem, f"delete that letter, or {SAVE}") from None
    if "\0" in text:
        raise ConfigError(path, ..., "is not text (it contains null bytes)", f"{SAVE}, or restore a copy")
    if encoding not in UNICODE and (path.parent, encoding) not in _told:  # a corpus may have thousands of such files
        _told.add((path.parent, encoding))
        print(f"{path}: is not valid UTF-8, and is read as {encoding}; if that is wrong, {SAVE}", file=sys.stderr)
    return text.replace("\ufeff", "").replace("\r\n", "\n").replace("\r", "\n")
