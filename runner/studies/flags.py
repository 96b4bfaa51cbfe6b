"""The flags that `run-experiment` takes with a study: `--where` selects runs, and `--size` sizes its figures."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from distsgd.core.conf.build import dotted, nearest
from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner.report.sizes import parse_size
from distsgd.runner.runs.finding import is_equal
from distsgd.runner.runs.run import is_scalar
from distsgd.runner.schema import ComposedCell

EXAMPLES = {"--where": "nodes=4,8", "--size": "3.3x2.4"}


@dataclass
class StudyFlags:
    """The values of a command line's `--where` and `--size`."""

    where: list[str] = field(default_factory=list)
    size: tuple[float, float] | None = None

    def refuse(self) -> None:
        """Refuse the flags, because the command line names no study."""
        for flag, value in {"--where": self.where, "--size": self.size}.items():
            remedy = f"add one, such as experiment=sgp/scaling, or give {flag} to `experiments plot`"
            require(not value, flag, ..., "needs a study", remedy)

    def select(self, cells: list[ComposedCell]) -> list[ComposedCell]:
        """Keep the runs that meet every condition of `--where`."""
        for condition in self.where:
            key, _, wanted = condition.partition("=")
            settings = [dotted(config) | config.choices for config, _ in cells]
            if key not in (known := {name for each in settings for name in each}):
                raise ConfigError("--where", condition, f"the study has no setting {key}", nearest(key, known))
            values = [value if is_scalar(value := each.get(key)) else as_typed(value) for each in settings]
            options = [wanted] if wanted.startswith(("[", "{")) else wanted.split(",")
            present = ", ".join(dict.fromkeys(map(as_typed, values)))
            for option in options:
                problem = f"the study has no run with {key}={option}, only with {present}"
                remedy = f"to change that setting, type {condition} without --where"
                require(any(is_equal(value, option) for value in values), "--where", condition, problem, remedy)
            pairs = zip(cells, values, strict=True)
            cells = [cell for cell, value in pairs if any(is_equal(value, option) for option in options)]
        return cells


def split_flags(arguments: Sequence[str]) -> tuple[list[str], StudyFlags]:
    """Split a command line into its other words and the flags of a study."""
    words = []
    flags = StudyFlags()
    rest = iter(arguments)
    for word in rest:
        flag, is_joined, value = word.partition("=")
        if flag not in EXAMPLES:
            words.append(word)
            continue
        value = value if is_joined else next(rest, "")
        if flag == "--size":
            flags.size = parse_size(value)
        else:
            require("=" in value, flag, value, "must be key=value", f"write for example {flag} {EXAMPLES[flag]}")
            flags.where.append(value)
    return words, flags
