"""A script may date or number its output folder. When it continues, it needs the one with its best checkpoint."""

import os
import re
import sys
from collections.abc import Mapping
from pathlib import PosixPath
from typing import Any

from distsgd.core.joined import joined
from distsgd.core.variables import all_values, set_values

DIGITS = re.compile(r"\d")
DATE = re.compile(r"(\d[-_:.T ]?){8,}")
LONGEST_PATH = 4096


def state_of(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the variables that hold a date, or a path that exists."""
    texts = {path: str(each) for path, each in values.items() if type(each) in (str, PosixPath)}
    return {"rank": _rank(), "texts": {path: each for path, each in texts.items() if _may_name_output(each)}}


def restore(state: Mapping[str, Any]) -> None:
    """Set those that differ only in digits, unless the user has given them, or they are another machine's."""
    values = all_values()
    given = " ".join([*sys.argv, *os.environ.values()])
    for path, text in state["texts"].items() if state["rank"] == _rank() else ():
        now: Any = values.get(path)
        is_alike = type(now) in (str, PosixPath) and DIGITS.sub("", str(now)) == DIGITS.sub("", text)
        if is_alike and str(now) not in given and _may_name_output(text):
            set_values({path: type(now)(text)})


def _may_name_output(text: str) -> bool:
    return len(text) < LONGEST_PATH and bool(DATE.fullmatch(text) or os.path.lexists(text))


def _rank() -> int | None:
    return launcher.rank if (launcher := joined()) else None
