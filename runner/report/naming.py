"""The names that users give to rows, columns and lines. A name is text, except for math between dollars: D$^2$."""

import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from functools import cache

lazy from matplotlib.mathtext import MathTextParser

from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.order import unknown_name

Names = Mapping[str, str]
_WORDS = r"[^$\\{]*[A-Za-z]{3}[^$\\{]*\$"  # without any command or braces, so "$HOME/$USER" is text
_MATH = re.compile(rf"(?<!\\)\$(?=\S)(?!{_WORDS})([^$]*[^$\s\\])\$(?!\d)")  # as in Pandoc, so "$5 or $6" is text
_FORMULA = "\uf8f0"  # a private character that stands for a formula while a text is wrapped


class Name(str):
    """A text that the user has chosen, and that may hold math."""

    __slots__ = ()


def parts_of(name: str) -> list[str]:
    r"""Split a name so that text and math alternate. In the text, \$ stands for a dollar.

    >>> parts_of("D$^2$ for $5 or $6")
    ['D', '^2', ' for $5 or $6']
    >>> parts_of("$5 for D$^2$ in $HOME/$USER")
    ['$5 for D', '^2', ' in $HOME/$USER']
    """
    return [part if i % 2 else part.replace("\\$", "$") for i, part in enumerate(_MATH.split(name))]


@cache
def _can_be_typeset(formula: str) -> bool:
    """Return whether both a figure and LaTeX take this math."""
    try:
        MathTextParser("path").parse(f"${formula}$")
    except ValueError:
        return False
    return formula.isascii() and not re.search(r"(?<!\\)[%&#\n]", formula)


def check_math(option: str, name: str) -> None:
    """Refuse math that a figure or LaTeX could not typeset."""
    for formula in parts_of(name)[1::2]:
        if not _can_be_typeset(formula):
            remedy = r"write math as in LaTeX, such as D$^2$ or $\alpha$, and a dollar as \$"
            raise ConfigError(option, name, f"${formula}$ cannot be typeset", remedy)


def for_a_figure(name: str, width: int | None = None) -> str:
    r"""Write a name so that matplotlib takes only its math for math. What cannot be typeset is text.

    With a `width`, each line is wrapped to so many characters, but never inside a formula.

    >>> print(for_a_figure("D$^2$ for $5, $a%b$"))
    D$^2$ for \$5, \$a%b\$
    """
    parts, formulas = parts_of(name.replace(_FORMULA, "")), []
    for i in range(1, len(parts), 2):
        is_math = _can_be_typeset(parts[i])
        formulas += [f"${parts[i]}$"] if is_math else []
        parts[i] = _FORMULA if is_math else f"${parts[i]}$"
    lines = "".join(parts).split("\n")
    if width is not None:
        lines = [textwrap.fill(line, max(1, width), break_on_hyphens=False) for line in lines]
    return re.sub(_FORMULA, lambda _: formulas.pop(0), "\n".join(lines).replace("$", "\\$"))


def word_by_word(sentence: str) -> str:
    """Like `for_a_figure`, for a sentence that lists values. The dollars of two values never enclose math."""
    return re.sub(r"\S*\$\S*", lambda word: for_a_figure(word[0]), sentence)


def as_read(text: str) -> str:
    """Undo `for_a_figure`."""
    return text.replace("\\$", "$")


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
