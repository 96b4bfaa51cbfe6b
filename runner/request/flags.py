"""The flags of `run-experiment` itself: `--baseline`, and for a study `--where` and `--size`."""

from collections.abc import Sequence
from dataclasses import replace

from distsgd.core.conf.build import dotted, nearest
from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner.report.sizes import parse_size
from distsgd.runner.request.request import ComposedRun, Request, Setting
from distsgd.runner.runs.finding import is_equal
from distsgd.runner.runs.run import is_scalar

EXAMPLES = {"--where": "nodes=4,8", "--size": "3.3x2.4"}


def select(cells: list[ComposedRun], where: Sequence[Setting]) -> list[ComposedRun]:
    """Keep the runs that meet every condition of `--where`."""
    for condition in where:
        key, wanted, _ = condition
        settings = [dotted(config) | config.choices for config, _ in cells]
        if key not in (known := {name for each in settings for name in each}):
            raise ConfigError("--where", str(condition), f"the study has no setting {key}", nearest(key, known))
        values = [value if is_scalar(value := each.get(key)) else as_typed(value) for each in settings]
        options = [wanted] if wanted.startswith(("[", "{")) else condition.values
        present = ", ".join(dict.fromkeys(map(as_typed, values)))
        for option in options:
            problem = f"the study has no run with {key}={option}, only with {present}"
            remedy = f"to change that setting, type {condition} without --where"
            require(any(is_equal(value, option) for value in values), "--where", str(condition), problem, remedy)
        pairs = zip(cells, values, strict=True)
        cells = [cell for cell, value in pairs if any(is_equal(value, option) for option in options)]
    return cells


def split_flags(arguments: Sequence[str]) -> tuple[list[str], Request]:
    """Split a command line into its other words and a request with these flags."""
    words = []
    flags = Request(baseline="--baseline" in arguments)
    rest = (word for word in arguments if word != "--baseline")
    for word in rest:
        flag, is_joined, value = word.partition("=")
        if flag not in EXAMPLES:
            words.append(word)
            continue
        value = value if is_joined else next(rest, "")
        if flag == "--size":
            flags = replace(flags, size=parse_size(value))
        else:
            require("=" in value, flag, value, "must be key=value", f"write for example {flag} {EXAMPLES[flag]}")
            flags = replace(flags, where=(*flags.where, Setting.of(value)))
    return words, flags
