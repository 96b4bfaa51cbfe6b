"""Report all mistakes of a command line at once."""

import re
from collections.abc import Callable

from distsgd.core.conf.build import as_config_error
from distsgd.runner.errors import ConfigError
from distsgd.runner.request.request import Request
from distsgd.runner.settings import quantities
from distsgd.runner.settings.config import AT_LEAST
from distsgd.runner.settings.yaml_numbers import COUNTS

MAX_ERRORS = 8


class CommandLineError(ConfigError):
    """The mistakes of a command line, one per line of the message. Its key and value are those of the first part."""

    parts: list[ConfigError]


def with_others(error: ConfigError, request: Request, check: Callable[[Request], object]) -> CommandLineError:
    """Find more errors by removing the wrong setting and calling `check` on the rest, repeatedly."""
    parts, rest = [first := as_config_error(error)], request
    while len(parts) < MAX_ERRORS and (wrong := _culprits(parts[-1], rest)):
        rest = rest.without(*wrong)
        try:
            check(rest)
        except ConfigError as raised:
            another = as_config_error(raised)
            is_caused = _culprits(another, request) and not _culprits(another, rest)  # by the removal
            has_other_data = any(part.key.startswith("dataset") for part in parts)  # the default's, not the user's
            if not is_caused and not (has_other_data and "dataset" in f"{another.problem} {another.remedy}"):
                parts.append(another)
    combined = CommandLineError(first.key, first.value, first.problem, first.remedy)
    combined.parts, combined.args = parts, ("\n".join(_with_comma_advice(part, request) for part in parts),)
    return combined


def _culprits(error: ConfigError, request: Request) -> list[str]:
    """Return the typed keys that are the error's, or below it. A wrong `_target_` includes its settings."""
    key = re.split(r"[^\w./]", error.key)[0].removesuffix("._target_")  # cluster.links[0, 1].speed -> cluster.links
    return [typed for typed in request.keys if key and f"{typed}.".startswith(f"{key}.")]


def _with_comma_advice(error: ConfigError, request: Request) -> str:
    """Return the message, with advice if the user typed a value like 0,1 and may have meant one number."""
    key = error.key.lstrip("+")
    typed = request.get(key)
    number = None if error.value is ... else quantities.without_commas(typed)
    is_count = key in AT_LEAST or COUNTS.fullmatch(key.rpartition(".")[2])
    if number is None or (is_count and not isinstance(quantities.parse(number), int)):
        return str(error)
    sweep = "" if error.value == typed else f" The comma in {typed} separates the values of a sweep (-m)."
    return f"{error}.{sweep} If you mean one number, write {key}={number}"
