"""Keeps output readable on terminals and in files that do not use UTF-8."""

import codecs
import sys
import unicodedata

HANDLER = "distsgd.plain"
PLAIN = {"─": "-", "━": "-", "–": "-", "—": "-", "…": "~", "×": "x", "±": "+-", "·": ".", "’": "'", "‖": "|", "†": "+"}


def show_everything() -> None:
    """Make stdout and stderr replace characters that they cannot encode, instead of raising an error."""
    codecs.register_error(HANDLER, _plain)
    for stream in (sys.stdout, sys.stderr):
        if getattr(stream, "errors", None) in ("strict", "backslashreplace"):  # keep a handler that the user chose
            stream.reconfigure(errors=HANDLER)  # type: ignore[union-attr]


def _plain(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    return "".join(map(plain, error.object[error.start : error.end])), error.end


def plain(character: str) -> str:
    """Return the closest ASCII text for a character.

    >>> "".join(map(plain, "é — 3 ± 1 → Я"))
    'e - 3 +- 1 ? ?'
    """
    alike = unicodedata.normalize("NFKD", character).encode("ascii", "ignore").decode()
    return PLAIN.get(character) or alike or "?"
