"""Read text files as editors and spreadsheets save them: UTF-8, UTF-16, UTF-32 or Windows-1252."""

import codecs
import json
import re
import sys
from pathlib import Path

from distsgd.errors import ConfigError, require

INVALID_BYTE = re.compile("[\udc80-\udcff]")
SYMBOL_IN_A_WORD = re.compile(r"[^\W\d_][^\w\s’–—·…\x00-\x7f][^\W\d_]")
ALPHABETS = ("äöüß", "àâæçèéêëîïôœùûüÿ", "áéíñóúü", "àáâãçéêíóôõúü", "äåæéöø", "àèéìòù")
"""The letters beyond a to z in German, French, Spanish, Portuguese, the Nordic languages and Italian."""
GUESSED = "bytes that are not UTF-8 are read as Windows-1252; if that is wrong, save the text as UTF-8"
_warned: set[Path | str] = set()


def read_text(path: Path) -> str:
    r"""Return the text of a file without byte-order marks, with \n as its line ending."""
    return decoded(path.read_bytes(), path)


def decoded(data: bytes, path: Path, *, nearly: bool = False) -> str:
    """Decode the bytes of a file. With `nearly`, UTF-8 may contain a few invalid bytes, as large corpora often do."""
    guessed = False
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError:
        text = (_nearly_utf8(data) if nearly else None) or _windows_1252(data, path)
        guessed = not data.startswith(text.encode())  # dropping a cut last character is not a guess
    require("\0" not in text, path, ..., "is not text (it contains null bytes)", "save it again, or restore a copy")
    topic = "corpus" if nearly else path  # a corpus may have thousands of such files, and gets one warning
    if guessed and topic not in _warned:
        _warned.add(topic)
        print(f"{path}{' (and any similar files)' if nearly else ''}: {GUESSED}", file=sys.stderr)
    return text.replace("\ufeff", "").replace("\r\n", "\n").replace("\r", "\n")


def _nearly_utf8(data: bytes) -> str | None:
    """Decode UTF-8 and read its invalid bytes as Windows-1252. Return None if there are many."""
    text, _ = codecs.utf_8_decode(data, "surrogateescape", False)  # drops a last character that `head -c` has cut
    non_ascii, invalid = len(re.findall(r"[^\x00-\x7f]", text)), len(INVALID_BYTE.findall(text))
    if invalid > (non_ascii - invalid) / 8 + len(data) / 1e6:
        return None
    return INVALID_BYTE.sub(lambda byte: byte[0].encode("utf-8", "surrogateescape").decode("cp1252", "replace"), text)


def _windows_1252(data: bytes, path: Path) -> str:
    """Decode Windows-1252. It accepts almost any bytes, so refuse words that suggest another code page."""
    text = data.decode("cp1252", errors="replace")
    for number, line in enumerate(re.split("\r\n|\r|\n", text), start=1):
        for word in () if line.isascii() else line.split():
            if not _is_western(word):
                remedy = "save the file as UTF-8 (in a spreadsheet: CSV UTF-8)"
                raise ConfigError(f"{path}:{number}", ..., f"{word} has letters of an unknown code page", remedy)
    return text


def _is_western(word: str) -> bool:
    """Return whether a word could belong to one of the languages in ALPHABETS."""
    for part in re.findall(r"[^\W\d_]+", word):
        accented = re.sub("[a-zA-Zªº]", "", part)
        if not any(set(accented.lower()) <= set(alphabet) for alphabet in ALPHABETS):
            return False
        if len(part) > 1 and accented == part:  # longer words have at least one letter from a to z
            return False
    return "\ufffd" not in word and not SYMBOL_IN_A_WORD.search(word)
