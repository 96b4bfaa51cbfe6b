"""Prints for people. What comes from another machine stays text."""

import sys
from collections.abc import Sequence
from typing import Any

LONGEST_CELL = 60


def say(text: str, *more: str) -> None:
    lines = "".join(f"distsgd: {plain(line)}\n" for line in (text, *more) if line)
    print(lines, end="", file=sys.stderr, flush=True)


def mapping(value: Any) -> dict[str, Any]:
    """Check a part of another machine's record."""
    return value if isinstance(value, dict) else {}


def number(value: Any) -> float | None:
    """Check a number in another machine's record."""
    return value if isinstance(value, int | float) and abs(value) < 1e18 else None


def duration(seconds: float | None) -> str:
    """Round a time for people.

    >>> duration(8.2), duration(200), duration(9000), duration(None)
    ('8 s', '3 min', '2.5 h', '-')
    """
    if seconds is None:
        return "-"
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def plain(text: object) -> str:
    r"""Write out the characters that a terminal would act on.

    >>> plain("a\x1b[2J\nb")
    'a\\x1b[2J\\nb'
    """
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in str(text))


def table(rows: Sequence[Sequence[object]]) -> str:
    cells = [[plain(each)[:LONGEST_CELL] for each in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)
