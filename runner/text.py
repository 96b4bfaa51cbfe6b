"""Read text files as editors and spreadsheets save them: UTF-8, UTF-16, UTF-32 or Windows-1252."""

import codecs
import json
import re
from pathlib import Path

from distsgd.runner.errors import ConfigError, require

INVALID_BYTE = re.compile("[\udc80-\udcff]")
GARBLED = re.compile(
    r"[\ufffdðýþšžÐÝÞŠŽƒˆ¹³¼¾]|ø[áí]"  # characters that Western text hardly uses
    r"|\b[^\W\x00-\x7fªº]{2,}\b"  # a word without any letter from a to z
    r"|[^\W\d_][^\w\s’–—·…\x00-\x7f][^\W\d_]"  # a symbol inside a word
)
"""Signs that a file in another encoding was decoded as Windows-1252, which accepts almost any bytes."""


def read_text(path: Path) -> str:
    r"""Return the text of a file without byte-order marks, with \n as its line ending."""
    return decoded(path.read_bytes(), path)


def decoded(data: bytes, path: Path, *, nearly: bool = False) -> str:
    """Decode the bytes of a file. With `nearly`, UTF-8 may contain a few invalid bytes, as large corpora often do."""
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError:
        text = (_nearly_utf8(data) if nearly else None) or _windows_1252(data, path)
    require("\0" not in text, path, ..., "is not text (it contains null bytes)", "save it again, or restore a copy")
    return text.replace("\ufeff", "").replace("\r\n", "\n").replace("\r", "\n")


def _nearly_utf8(data: bytes) -> str | None:
    """Decode UTF-8 and read its invalid bytes as Windows-1252. Return None if there are many."""
    text, _ = codecs.utf_8_decode(data, "surrogateescape", False)  # drops a last character that `head -c` has cut
    non_ascii, invalid = len(re.findall(r"[^\x00-\x7f]", text)), len(INVALID_BYTE.findall(text))
    if invalid > (non_ascii - invalid) / 8 + len(data) / 1e6:
        return None
    return INVALID_BYTE.sub(lambda byte: byte[0].encode("utf-8", "surrogateescape").decode("cp1252", "replace"), text)


def _windows_1252(data: bytes, path: Path) -> str:
    text = data.decode("cp1252", errors="replace")
    for number, line in enumerate(re.split("\r\n|\r|\n", text), start=1):
        if not line.isascii() and GARBLED.search(line):
            remedy = "save the file as UTF-8 (in a spreadsheet: CSV UTF-8)"
            raise ConfigError(f"{path}:{number}", ..., "uses an unknown code page", remedy)
    return text
