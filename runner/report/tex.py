"""Write texts and tables that pdflatex compiles with only the package booktabs."""

import re
import textwrap
import unicodedata
from collections.abc import Container, Iterator, Sequence

from distsgd.runner.report.naming import Name, parts_of

_MATH = {"±": "pm", "×": "times", "≤": "leq", "≥": "geq", "≈": "approx", "≠": "neq", "→": "to", "∞": "infty"}
_MATH |= {"·": "cdot", "†": "dagger", "✓": "surd", "√": "surd", "✗": "times", "µ": "mu", "Δ": "Delta"}
_MATH |= {
    letter: unicodedata.name(letter).split()[-1].lower().replace("lamda", "lambda")
    for letter in "αβγδεζηθικλμνξπρστυφχψω"
}
_ESCAPES = {
    **{character: "\\" + character for character in "&%$#_{}"},
    **{character: f"$\\{name}$" for character, name in _MATH.items()},
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "–": "--",
    "\N{MINUS SIGN}": "$-$",
}
_KNOWN = re.compile(r"(?![«»ÐÞðþ])[ -~¡-ÿ—…\u2018\u2019“”ČčŁłŘřŠšŽž]")  # to LaTeX's default fonts
_WIDE = 80  # a table with more characters in a row is scaled to the line
_SENTENCE = 36  # characters in a line of a column that wraps
_MOST_LINES = 34  # a float cannot break across pages, so a longer table becomes several


def escaped(text: str) -> str:
    r"""Escape one line of text. A character that the default fonts lack is written as its code point.

    >>> print(escaped("τ ≤ 5 % with --where, 图"))
    $\tau$ $\leq$ 5 \% with -{}-where, U+56FE
    """
    parts = re.split("(?<=-)(?=-)", unicodedata.normalize("NFC", text))  # two hyphens would become a dash
    return "{}".join("".join(map(_character, part)) for part in parts)


def _character(character: str) -> str:
    return _ESCAPES.get(character) or (character if _KNOWN.match(character) else f"U+{ord(character):04X}")


def floats(
    title: str,
    rows: Sequence[Sequence[str]],
    alignments: Sequence[str],
    notes: str,
    bold: Container[tuple[int, int]] = (),
) -> str:
    """Write `table` environments. The first row is the header. An alignment is l, r, or p for a column that wraps.

    `bold` holds the row and the column of each bold cell.
    """
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    wrapped = [i for i, width in enumerate(widths) if alignments[i] == "p" and width > _SENTENCE]
    columns = [f"p{{{_SENTENCE // 2}em}}" if i in wrapped else x.replace("p", "l") for i, x in enumerate(alignments)]
    parts = [*_pages(rows, wrapped)]
    written = [_row([_cell(text, (i, j) in bold) for j, text in enumerate(row)]) for i, row in enumerate(rows)]
    lines = []
    for part in parts:
        caption = title if part is parts[0] else f"{title} (continued)"
        tabular = [
            rf"  \begin{{tabular}}{{{''.join(columns)}}}",
            r"    \toprule",
            written[0],
            r"    \midrule",
            *(written[i] for i in part),
            r"    \bottomrule",
            r"  \end{tabular}",
        ]
        lines += [
            r"\begin{table}",
            r"  \centering",
            *([rf"  \caption{{{escaped(caption)}}}"] if title else []),
            *(_scaled(tabular) if sum(widths) + len(widths) > _WIDE else tabular),
            *([rf"  \par\footnotesize {escaped(notes)}"] if notes and part is parts[-1] else []),
            r"\end{table}",
        ]
    return "\n".join(lines) + "\n"


def _cell(text: str, is_bold: bool) -> str:
    parts = parts_of(text) if isinstance(text, Name) else [text]
    written = "".join(f"${part}$" if i % 2 else escaped(part) for i, part in enumerate(parts))
    return rf"\textbf{{{written}}}" if is_bold else written


def _row(cells: Sequence[str]) -> str:
    text = " & ".join(cells)
    guard = "{}" if text.lstrip().startswith(("[", "*")) else ""  # or the line above would take it for an argument
    return rf"    {guard}{text} \\"


def _pages(rows: Sequence[Sequence[str]], wrapped: Sequence[int]) -> Iterator[list[int]]:
    """Yield the numbers of the rows on each page, without the header."""
    page: list[int] = []
    lines = 0
    for number, row in enumerate(rows[1:], 1):
        height = max([1, *(len(textwrap.wrap(row[i], _SENTENCE)) for i in wrapped)])
        if page and lines + height > _MOST_LINES:
            yield page
            page = []
            lines = 0
        page.append(number)
        lines += height
    yield page


def _scaled(tabular: Sequence[str]) -> list[str]:
    return [
        r"  \providecommand{\resizebox}[3]{#3}% With the package graphicx, the table shrinks to the width of the line.",
        r"  \resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%",
        *tabular[:-1],
        tabular[-1] + "}",
    ]
