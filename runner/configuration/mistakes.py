"""All mistakes of a command line at once, instead of one each time that it is typed."""

from __future__ import annotations

import re
from collections.abc import Callable

from distsgd.runner import quantities
from distsgd.runner.config import AT_LEAST
from distsgd.runner.errors import ConfigError
from distsgd.runner.yaml_numbers import COUNTS

MOST = 8
"""Told at once."""


def with_others(error: ConfigError, arguments: list[str], check: Callable[[list[str]], object]) -> ConfigError:
    """An error together with those that come up when what it complains of is left out, and so on.

    Args:
        check: raises what is wrong with a command line.
    """
    told, rest = [str(error)], arguments
    while len(told) < MOST and len(less := _without_culprit(told[-1], rest)) < len(rest):
        rest = less
        try:
            check(rest)
        except ConfigError as another:
            if _without_culprit(str(another), rest) == rest and _without_culprit(str(another), arguments) != arguments:
                break  # it misses what was left out
            told.append(str(another))
        else:
            break
    return ConfigError("\n".join(_with_comma_advice(message, arguments) for message in dict.fromkeys(told)))


def _with_comma_advice(message: str, words: list[str]) -> str:
    """The message, with advice if it is about a value like 0,1, which may be meant as one number."""
    for word in words:
        key, _, value = word.lstrip("+").partition("=")
        written = quantities.without_commas(value)
        if written is None or not message.lstrip("+").startswith(f"{key}="):
            continue
        is_whole = key in AT_LEAST or COUNTS.fullmatch(key.rpartition(".")[2])
        if is_whole and not isinstance(quantities.parse(written), int):
            continue
        first, newline, rest = message.partition("\n")
        sweep = "" if "needs -m" in first else f" The comma in {value} separates the values of a sweep (-m)."
        return f"{first}.{sweep} If you mean one number, write {key}={written}{newline}{rest}"
    return message


def _without_culprit(message: str, words: list[str]) -> list[str]:
    """The words without the setting that a message begins with, and without those below it, or those of its class."""
    found = re.match(r"[\w./]+", message)
    culprit = found[0].removesuffix("._target_") if found else ""
    return [word for word in words if not (culprit and re.match(rf"\+*{re.escape(culprit)}[.=]", word))]
