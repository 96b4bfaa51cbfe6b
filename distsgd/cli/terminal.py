"""Prints for people. What comes from another machine stays text."""

import sys
from collections.abc import Sequence

LONGEST_CELL = 60


def say(text: str) -> None:
    print(f"distsgd: {plain(text)}", file=sys.stderr, flush=True)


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
