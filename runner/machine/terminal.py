"""Keeps output readable on terminals and in files that do not use UTF-8."""

import codecs
import sys
import unicodedata

HANDLER = "distsgd.plain"
PLAIN = {"─": "-", "━": "-", "–": "-", "—": "-", "…": "~", "×": "x", "±": "+-", "·": ".", "’": "'", "‖": "|", "†": "+"}


def show_everything() -> None:
    """Make stdout and stderr replace characters that they cannot encode, instead of raising an error."""
    handlers = {"strict": _plain, "backslashreplace": _plain, "surrogateescape": _plain_or_byte}  # Python's defaults
    for stream in (sys.stdout, sys.stderr):
        if (errors := getattr(stream, "errors", None)) in handlers:  # keep a handler that the user chose
            codecs.register_error(f"{HANDLER}.{errors}", handlers[errors])
            stream.reconfigure(errors=f"{HANDLER}.{errors}")  # type: ignore[union-attr]


def _plain_or_byte(error: UnicodeError) -> tuple[str | bytes, int]:
    """In the C locale, the bytes of a file's name that Python could not decode stay as they are."""
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    is_byte = "\udc80" <= character <= "\udcff"
    return character.encode("ascii", "surrogateescape") if is_byte else plain(character), error.start + 1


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
