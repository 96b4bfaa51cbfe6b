"""The names that users give to rows, columns and lines. A name is text, except for math between dollars: D$^2$."""

import re
from collections.abc import Iterable, Mapping, Sequence

from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.order import unknown_name

Names = Mapping[str, str]
_MATH = re.compile(r"(?<!\\)\$(?=\S)([^$]*[^$\s\\])\$(?!\d)")  # as in Pandoc, so "$5 or $6" is text


class Name(str):
    """A text that the user has chosen, and that may hold math."""

    __slots__ = ()


def parts_of(name: str) -> list[str]:
    r"""Split a name so that text and math alternate. In the text, \$ stands for a dollar.

    >>> parts_of("D$^2$ for $5 or $6")
    ['D', '^2', ' for $5 or $6']
    """
    return [part if i % 2 else part.replace("\\$", "$") for i, part in enumerate(_MATH.split(name))]


def check_math(option: str, name: str) -> None:
    """Refuse math that a figure or LaTeX could not typeset."""
    for formula in parts_of(name)[1::2]:
        from matplotlib.mathtext import MathTextParser

        try:
            MathTextParser("path").parse(f"${formula}$")
            is_valid = formula.isascii() and not re.search(r"(?<!\\)[%&#]", formula)
        except ValueError:
            is_valid = False
        if not is_valid:
            remedy = r"write math as in LaTeX, such as D$^2$ or $\alpha$, and a dollar as \$"
            raise ConfigError(option, name, f"${formula}$ cannot be typeset", remedy)


def for_a_figure(name: str) -> str:
    """Write a name so that matplotlib takes only its math for math."""
    return "".join(f"${part}$" if i % 2 else part.replace("$", "\\$") for i, part in enumerate(parts_of(name)))


def key_in(names: Names, text: str) -> str | None:
    """Return the entry of `names` for a text, or else for its method: `sgp` also stands for `sgp (overlap=1)`."""
    spelled = {key.replace(":", "."): key for key in names}  # a class is mine:Mine or mine.Mine
    return spelled.get(text.replace(":", ".")) or spelled.get(text.partition(" (")[0].replace(":", "."))


def name_of(names: Names, text: str) -> Name | None:
    """Return the user's name for a text.

    >>> name_of({"sgp": "Ours"}, "sgp (overlap=1)"), name_of({"sgp": "Ours"}, "osgp")
    ('Ours (overlap=1)', None)
    """
    key = key_in(names, text)
    return None if key is None else Name(names[key] + text[len(key) :])


def parse_names(option: str, entries: Sequence[str], labels: Iterable[str]) -> dict[str, str]:
    """Read entries LABEL=NAME. A label may contain = too. A label without a name keeps its own."""
    known = {*labels}
    known |= {label.partition(" (")[0] for label in known}
    names = {}
    for entry in entries:
        fitting = [label for label in known if f"{entry}=".replace(":", ".").startswith(f"{label}=".replace(":", "."))]
        if not fitting:
            raise unknown_name(option, entry.rpartition("=")[0] or entry, known)
        label = max(fitting, key=len)
        names[label] = entry[len(label) + 1 :] or label
        check_math(option, names[label])
    return names
