"""Split the text of a graph's file into rows of cells, whatever separates them."""

import csv
import re
import unicodedata
from fractions import Fraction

Row = tuple[int, list[str]]
"""The number of a line, and its cells."""
COMMENT = re.compile(r"^\s*(%|//|```|sep=.\s*$).*|(^|\s)#.*|(?<=\d)#.*")
EDGE_DATA = re.compile(r"""["']?\{(?:.*?["']weight["']: *(?:np\.\w+\()?([^,})]+))?.*\}["']?$""")  # of NetworkX
WORD = re.compile(r""""([^"]*)"|(\([^()]*\))|(\S+)""")
TUPLE = re.compile(r"\([^()]*\)")  # the name of a node in a grid
DECIMAL_COMMA = re.compile(r"-?\d+,\d+([eE][-+]?\d+)?")
ARROW = re.compile(r"\s*(<->|->|--)\s*|^(\w+):(?=\s|$)")
NODE_AND_OTHERS = re.compile(r"\s*(\w+)(?:: | - )([\w ,]+)")  # its commas are no decimal commas
UNSAID = re.compile(  # accents, invisible characters, and what may or may not stand between the words of a name
    r"[\u0300-\u036f\xad\u200b-\u200f\u2060]|['\u2019]"
    r"|(?<=[^\W\d])[-_.\s\u2010-\u2015]*(0+(?=\d)|(?=\w))|(?<!\d)\s+|\s+(?!\d)"
)
TRUTH = {"true": 1.0, "false": 0.0}


def number(cell: str) -> float | None:
    """Return the value of a cell such as 0.5, 1/3 or True, or None if it is no number."""
    try:
        return float(Fraction(cell) if "/" in cell else cell)
    except ValueError, ZeroDivisionError:
        return TRUTH.get(cell.lower())


def is_missing(cell: str) -> bool:
    """Return whether a cell is NaN or infinite."""
    return cell.lower().lstrip("+-") in ("nan", "inf", "infinity")


def folded(name: str) -> str:
    """Return what the spellings of a name have in common.

    >>> folded("Saint-Étienne 01"), folded("saint etienne_1")
    ('saintetienne1', 'saintetienne1')
    """
    return UNSAID.sub("", unicodedata.normalize("NFKD", name).casefold())


def rows_of(text: str) -> list[Row]:
    r"""Return the rows without comments, empty lines and empty columns.

    >>> rows_of("# a chain\nfrom;to;weight;\n\n0;1;0,5;")
    [(2, ['from', 'to', 'weight']), (4, ['0', '1', '0.5'])]
    """
    lines = [_bare(line) for line in text.replace("\u2212", "-").replace("\xa0", " ").splitlines()]
    separator = _separator([line for line in lines if line.strip()])
    rows = [(place, _cells(line, separator)) for place, line in enumerate(lines, 1) if line.strip()]
    rows = [(place, cells) for place, cells in rows if any(cells)]
    if not any("" in cells for _, cells in rows):
        return rows
    used = {column for _, cells in rows for column, cell in enumerate(cells) if cell}
    return [(place, [cell for column, cell in enumerate(cells) if column in used]) for place, cells in rows]


def _bare(line: str) -> str:
    """Return a line without its comment, and with a weight in place of NetworkX's dict."""
    if any(mark in line for mark in ("#", "%", "//", "```", "sep=")):
        line = COMMENT.sub("", line)
    if "{" in line:
        line = EDGE_DATA.sub(lambda found: found[1] or "1", line.rstrip())
    if line.count("(") == 1 and (pair := re.fullmatch(r"\s*\((.*)\),?\s*", line)):
        return pair[1]
    if match := NODE_AND_OTHERS.fullmatch(line):
        return f"{match[1]} {match[2].replace(',', ' ')}"
    return ARROW.sub(r"\2 ", line) if any(mark in line for mark in (">", "--", ":")) else line


def _separator(lines: list[str]) -> str | None:
    """Return the mark that is inside most lines, or None for spaces."""
    sample = [TUPLE.sub("", line).strip() for line in lines[-50:]]
    for mark in ";\t|,":
        if 2 * sum(mark in line.rstrip(mark) for line in sample) >= len(sample):
            has_decimal_commas = mark == "," and all(map(_has_decimal_commas, sample))
            return None if has_decimal_commas else mark
    return None


def _has_decimal_commas(line: str) -> bool:
    return " " in line and '"' not in line and not re.search(r", | ,|,$|,\S*,|[a-df-zA-DF-Z]", line)


def _cells(line: str, separator: str | None) -> list[str]:
    if separator is not None and separator in line:
        cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True))
        cells = [word for cell in cells for word in _numbers_in(cell.strip())] if " " in line else cells
    elif '"' in line or "(" in line:
        cells = ["".join(groups) for groups in WORD.findall(line)]
    else:
        cells = line.rstrip(" ;,").split()
    if "'" in line:
        cells = [cell.strip("'") for cell in cells]
    if "," in line and (separator != "," or '"' in line):
        cells = [cell.replace(",", ".") if DECIMAL_COMMA.fullmatch(cell) else cell for cell in cells]
    return cells


def _numbers_in(cell: str) -> list[str]:
    """Split a cell that holds several numbers, as in a line with both tabs and spaces. A name keeps its spaces."""
    words = cell.split()
    return words if len(words) > 1 and None not in map(number, words) else [cell]
