"""A table, and its text in every format. All formats are written from the same `Table`, so they cannot disagree."""

import csv
import io
import json
import math
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

lazy from rich import get_console
lazy from rich.cells import cell_len
lazy from rich.text import Text

from distsgd.runner.errors import require
from distsgd.runner.report import tex
from distsgd.runner.report.naming import Name
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import Kind, written
from distsgd.runner.runs.order import natural_order

_GAP = "  "
_MIN_SENTENCE, _MIN_TEXT, _MIN_HEADER = 22, 12, 7  # the narrowest readable columns, in characters
_SINGLE_WIDTH = re.compile("[ -~±×–…]*")  # the usual text of tables, which can be laid out without importing rich
_CONTROL_CODES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0e-\x1f\x7f-\x9f]")  # except tabs and line breaks
_FORMULA = re.compile(r"(?![+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?\Z)\s*[=+@-]")  # a number such as -1.5 is none
_MARKUP = r"[\\|<>*`~$]|(?<![^\W_])_|_(?![^\W_])|(?<=\])\(|&(?=#?\w+;)"  # an _ inside a word has no effect
_CODE = r"(?<!`)`[^`|]+`(?!`)"
_ADVICE = re.compile(r"(?<!\S)--[a-z]|\b(?:[Ss]et|[Aa]dd|[Uu]se|[Tt]ype) [\w.]+=|rerun=true|`(?:run-)?experiment")
COLOURS = {"failed": "31", "finished": "32", "interrupted": "33", "running": "36"}


@dataclass(frozen=True)
class Column:
    key: str  # the name in CSV and JSON
    header: str  # the name in all other formats, with the unit
    kind: Kind = "text"
    measured: bool = False  # a mean over n runs, with a standard deviation
    redundant: bool = False  # left out of CSV and JSON
    wraps: bool = False  # holds sentences, which get the width that the other columns leave
    spare: int = 0  # a narrow terminal hides the columns with the highest number first
    names_row: bool = False  # holds a setting that tells the rows apart
    parts: tuple[tuple[str, str], ...] = ()  # in a grid: a label that users can type, and its part of the header

    def pad(self, text: str, width: int) -> str:
        """Align text to the left and numbers to the right."""
        blanks = " " * (width - _width(text))
        return text + blanks if self.kind == "text" else blanks + text


@dataclass(frozen=True)
class Cell:
    """A value in base units (seconds, bytes, fractions). A mean also has a standard deviation and a number of runs."""

    value: float | str | None
    std: float | None = None
    n: int | None = None
    name: str | None = None  # what readers see instead of the value
    is_best: bool = field(default=False, compare=False)
    run: Row | None = field(default=None, compare=False, repr=False)  # one of the runs behind a mean


@dataclass(frozen=True)
class Table:
    title: str
    columns: list[Column]
    rows: list[list[Cell]]
    notes: list[str] = field(default_factory=list)
    settings: list[Row] = field(default_factory=list)  # of each row: more columns, only for CSV and JSON
    basic: Sequence[str] = ()  # the keys that `settings` always has, so that a CSV without rows has them too
    about_best: str = ""  # the note of a format that marks the best values

    def sorted_by(self, keys: str) -> Table:
        """Sort by comma-separated columns, lowest first. Accuracies and `speedup_over_one` come highest first."""
        known, indices = [column.key for column in self.columns], []
        for wanted in map(str.strip, keys.split(",")):
            matches = [i for i, key in enumerate(known) if key == wanted or key.startswith(f"{wanted}[")]
            require(matches, "--sort", wanted, f"is not in this table; it has {', '.join(known)}")
            indices.append(matches[0])

        def rank(value: Any, column: Column) -> tuple[bool, Any]:
            higher_is_better = column.kind == "accuracy" or column.key.startswith("speedup_over_one")
            missing = value is None or (isinstance(value, float) and math.isnan(value))
            return missing, natural_order(-value if higher_is_better and isinstance(value, int | float) else value)

        return self.in_order([[rank(row[i].value, self.columns[i]) for i in indices] for row in self.rows])

    def in_order(self, ranks: Sequence[Any]) -> Table:
        """Sort the rows by their ranks."""
        order = sorted(range(len(self.rows)), key=ranks.__getitem__)
        settings = [self.settings[i] for i in order] if self.settings else []
        return replace(self, rows=[self.rows[i] for i in order], settings=settings)

    def without_empty_columns(self) -> Table:
        """Leave out the columns in which no row has a value. A table without any value stays as it is."""
        texts = self.texts()
        kept = [i for i in range(len(self.columns)) if any(row[i] not in ("", "–") for row in texts)]
        rows = [[row[i] for i in kept] for row in self.rows]
        return replace(self, columns=[self.columns[i] for i in kept], rows=rows) if kept else self

    def headers(self) -> list[str]:
        return [column.header for column in self.columns]

    def texts(self) -> list[list[str]]:
        """Return the rows with their numbers rounded and in the units of the headers."""
        return [[*map(_text, self.columns, row)] for row in self.rows]


def _text(column: Column, cell: Cell) -> str:
    return written(cell.value, cell.std, column.kind) if cell.name is None else cell.name


def markdown_text(text: str) -> str:
    """Escape text, so that Markdown shows it as it is and on one line."""
    return re.sub(_MARKUP, r"\\\g<0>", _printable(text, wrap=False))


def markdown_prose(text: str) -> str:
    """Escape our own sentences, which may hold the user's names. Their `code` stays code."""
    return re.sub(f"({_CODE})|{_MARKUP}", lambda found: found[1] or f"\\{found[0]}", _printable(text, wrap=False))


def markdown(table: Table) -> str:
    """Write GitHub-flavoured Markdown with aligned columns."""
    escapes = [markdown_prose if column.wraps else markdown_text for column in table.columns]
    rows = [[*map(markdown_text, table.headers())]]
    rows += ([escape(text) for escape, text in zip(escapes, row, strict=True)] for row in table.texts())
    widths = [max(3, *map(_width, texts)) for texts in zip(*rows, strict=True)]
    head, *body = (f"| {' | '.join(map(Column.pad, table.columns, row, widths))} |" for row in rows)
    rules = ["-" * widths[i] + ("--" if column.kind == "text" else "-:") for i, column in enumerate(table.columns)]
    notes = markdown_prose(" ".join(table.notes))
    return _paragraphs(markdown_text(table.title), "\n".join([head, f"|{'|'.join(rules)}|", *body]), notes)


def latex(table: Table) -> str:
    """Write a `table` environment for the package booktabs, with the title as its caption and no empty column.

    It is meant for a paper, so the best values are bold, and the notes give no advice about commands.
    """
    table = table.without_empty_columns()
    rows = [[*map(_on_one_line, row)] for row in (table.headers(), *table.texts())]
    bold = {(i, j) for i, row in enumerate(table.rows, 1) for j, cell in enumerate(row) if cell.is_best}
    facts = filter(None, [*map(without_advice, table.notes), table.about_best if bold else ""])
    alignments = ["p" if column.wraps else "l" if column.kind == "text" else "r" for column in table.columns]
    title, notes = (_printable(text, wrap=False) for text in (table.title, " ".join(facts)))
    return tex.floats(title, rows, alignments, notes, bold)


def _on_one_line(text: str) -> str:
    line = _printable(text, wrap=False)
    return Name(line) if isinstance(text, Name) else line


def without_advice(note: str) -> str:
    """Leave out the clauses of a note that tell what to type.

    >>> without_advice("One run diverged; --where diverged_at=null hides it. n = 3. Select runs with --where.")
    'One run diverged. n = 3.'
    """
    sentences = []
    for sentence in re.split(r"(?<=\.) ", note):
        clauses = sentence.split("; ")
        facts = [clause for clause in clauses if not _ADVICE.search(clause)]
        if facts:
            sentences.append(sentence if facts == clauses else "; ".join(facts).removesuffix(".") + ".")
    return " ".join(sentences)


def unrounded(table: Table) -> list[list[Any]]:
    """Return the names and the rows, for programs. A measured column `x` becomes `x_mean`, `x_std` and `x_n`."""
    fields = [
        (index, attribute, column.key + (suffix if column.measured else ""))
        for index, column in enumerate(table.columns)
        for attribute, suffix in (("value", "_mean"), ("std", "_std"), ("n", "_n"))
        if not column.redundant and (column.measured or attribute == "value")
    ]
    rows = [[getattr(row[index], attribute) for index, attribute, _ in fields] for row in table.rows]
    for row, settings in zip(rows, table.settings, strict=False):
        row += settings.values()
    return [[*(name for _, _, name in fields), *next(iter(table.settings), table.basic)], *rows]


def csv_text(table: Table) -> str:
    """Write unrounded numbers without title and notes."""
    return csv_lines(unrounded(table))


def csv_lines(rows: Iterable[Iterable[object]]) -> str:
    out = io.StringIO()
    csv.writer(out, lineterminator="\n").writerows(map(csv_cell, row) for row in rows)
    return out.getvalue()


def csv_cell(value: object) -> object:
    """Put ' before text that a spreadsheet would take for a formula. Numbers stay as they are."""
    if not isinstance(value, str):
        return value
    text = re.sub("\r\n?", "\n", value)
    return f"'{text}" if _FORMULA.match(text) else text


def json_text(table: Table) -> str:
    """Write unrounded numbers. A measured value becomes {"mean", "std", "n"}; NaN and infinity become null."""

    def raw(column: Column, cell: Cell) -> Any:
        value, std = (None if isinstance(x, float) and not math.isfinite(x) else x for x in (cell.value, cell.std))
        return {"mean": value, "std": std, "n": cell.n} if column.measured else value

    columns = [(i, column) for i, column in enumerate(table.columns) if not column.redundant]
    rows = [{column.key: raw(column, row[i]) for i, column in columns} for row in table.rows]
    for row, settings in zip(rows, table.settings, strict=False):
        row |= settings
    return json.dumps({"title": table.title, "rows": rows, "notes": table.notes}, indent=2, ensure_ascii=False) + "\n"


def terminal(table: Table, width: int | None = None, *, colour: bool | None = None, wrap: bool = True) -> str:
    """Write aligned columns that fit into `width`. Long text wraps, or is cut if `wrap` is false.

    Numbers and identities are never split, even if they do not fit. By default, a table with a `width` has a bold
    header. `colour=True` also colours a status in the first column. The tables of rich take a second for 1,000 rows,
    so they are not used.
    """
    rows = [[_printable(text, wrap) for text in row] for row in table.texts()]
    sizes = _column_sizes(table.columns, rows, width or math.inf, wrap)

    def lines_of(row: list[str], is_header: bool = False) -> Iterator[str]:
        cells = {i: _fit(row[i], size, wrap) for i, size in sizes.items()}
        height = max(map(len, cells.values()), default=0)
        for i, cell in cells.items():
            blank = [""] * (height - len(cell))
            cells[i] = [table.columns[i].pad(text, sizes[i]) for text in (blank + cell if is_header else cell + blank)]
        for parts in zip(*cells.values(), strict=True):
            line = _GAP.join(parts).rstrip()
            if is_header and (width if colour is None else colour):
                line = f"\x1b[1m{line}\x1b[0m"
            elif colour and row[0] in COLOURS:
                line = line.replace(row[0], f"\x1b[{COLOURS[row[0]]}m{row[0]}\x1b[0m", 1)
            yield line

    lines = [*lines_of(table.headers(), is_header=True), "─" * _total(sizes)]
    lines += (line for row in rows for line in lines_of(row))
    notes = list(table.notes)
    if hidden := [header for i, header in enumerate(table.headers()) if i not in sizes]:
        notes.append(f"Hidden columns: {', '.join(hidden)}. Widen the terminal, or use --format csv or json.")
    return _paragraphs(table.title, "\n".join(lines), "\n".join(notes))


def _column_sizes(columns: list[Column], rows: list[list[str]], width: float, wrap: bool) -> dict[int, int]:
    """Choose the columns that fit into `width`, and return their sizes by index."""
    full, smallest = {}, {}
    for i, column in enumerate(columns):
        content = max((_width(line) for row in rows for line in row[i].splitlines()), default=0)
        header = textwrap.wrap(column.header, max(_MIN_HEADER, content), break_long_words=False)
        full[i] = max([content, *map(_width, header if wrap else [column.header])])
        smallest[i] = min(full[i], _MIN_SENTENCE) if column.wraps else full[i]

    def hide_until_it_fits(candidates: list[int]) -> None:
        while candidates and _total(smallest) > width:
            del smallest[candidates.pop(0)]

    hide_until_it_fits(sorted((i for i in full if columns[i].spare), key=lambda i: -columns[i].spare))
    if wrap and _total(smallest) > width:  # wrap all text; then hide results, and last the settings that name the rows
        others = [i for i in smallest if columns[i].key != "identity"]
        smallest |= {i: min(full[i], _MIN_TEXT) for i in others if columns[i].kind == "text"}
        results = [i for i in others if columns[i].measured]
        settings = [i for i in others[1:] if i not in results and not columns[i].wraps]
        hide_until_it_fits([*reversed(results[1:]), *sorted(settings, key=lambda i: (-smallest[i], -i))])
        if _total(smallest) > width:  # as a last resort, leave room for only one wide character
            smallest |= {i: 2 for i in others if i in smallest and columns[i].kind == "text"}
    sizes = {i: full[i] for i in smallest}
    while _total(sizes) > width and (shrinkable := [i for i in sizes if sizes[i] > smallest[i]]):
        sizes[max(shrinkable, key=lambda i: sizes[i])] -= 1
    return sizes


def _total(sizes: dict[int, int]) -> int:
    return sum(sizes.values()) + len(_GAP) * (len(sizes) - 1)


def _printable(text: str, wrap: bool) -> str:
    """Remove control codes, such as the colours of an error message. Keep line breaks only if `wrap` is true."""
    return ("\n" if wrap else " ").join(_CONTROL_CODES.sub("", text).replace("\t", " ").splitlines())


def _fit(text: str, size: int, wrap: bool) -> list[str]:
    """Return the lines of a cell that is `size` characters wide."""
    if _width(text) <= size and "\n" not in text:
        return [text]
    if _SINGLE_WIDTH.fullmatch(text):
        return textwrap.wrap(text, size) if wrap else [text[: size - 1] + "…"]
    lines = Text(text).wrap(get_console(), size, overflow="fold" if wrap else "ellipsis", no_wrap=not wrap)
    return [line.plain.rstrip() for line in lines]


def _width(text: str) -> int:
    """Return the width on a terminal. East Asian characters count twice, and combining accents do not count."""
    if _SINGLE_WIDTH.fullmatch(text):
        return len(text)
    return cell_len(text)


def _paragraphs(*parts: str) -> str:
    return "\n\n".join(filter(None, parts)) + "\n"


FORMATS: dict[str, Callable[[Table], str]] = {
    "terminal": terminal,
    "markdown": markdown,
    "latex": latex,
    "csv": csv_text,
    "json": json_text,
}
SUFFIXES = {".txt": "terminal", ".md": "markdown", ".tex": "latex", ".csv": "csv", ".json": "json"}
