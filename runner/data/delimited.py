"""Find the header and the rows of a CSV or TSV file. Rows that do not line up are refused with their line number.

The module csv splits the cells. pandas would fill a short row, and shift the columns of long ones, without a word.
"""

import csv
import re
import reprlib
from collections.abc import Iterator
from pathlib import Path

from distsgd.runner.data.chat_forms import folded, form_of
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.reading import Reading
from distsgd.runner.errors import DataError

SEPARATORS, USUAL = ",;\t|", {".csv": ",", ".tsv": "\t"}
MOST_TITLE_LINES = 20
LINE = re.compile(r".*\n|.+")
QUOTING = 'put texts in double quotes, and write a quote inside a text as ""'


def rows(content: str, path: Path, ending: str, reading: Reading) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield the rows below the header, each with its first line number."""
    csv.field_size_limit(1 << 30)
    lines, usual = LINE.findall(content), USUAL[ending]
    start, separator, names = _header(lines, usual + SEPARATORS, reading)
    reading.header = names
    name = (reading.keys(names) or [reading.choose(names, f"{path}:{start + 1}")])[-1]
    used = [folded(each) for each in names if each.strip()] if reading.of_chats and form_of(names) else []
    if names.count(name) > 1 or len({*used}) < len(used):
        raise DataError("dataset.column", reading.column, f"{path}:{start + 1}: duplicate column name", "rename one")
    if start:
        reading.note("lines above a table's header are left out", f"{path}:1")
    is_spaced = name not in _cells(lines[start], separator)
    if start or separator != usual or name != "text" or is_spaced:
        reading.correct("text_markup")
    try:
        cells = [*_rows(lines, start, path, separator, is_spaced)]
    except DataError:
        # Many programs write tab-separated files without quoting. Then every line has exactly the header's cells.
        filled = [(at, line) for at, line in enumerate(lines, 1) if at > start and line.strip()]
        cells = [(at, line.rstrip("\n").split("\t")) for at, line in filled]
        is_even = all(len(row) == len(names) for _, row in cells)
        if separator != "\t" or len(names) == 1 or '"' in lines[start] or not is_even:
            raise
        reading.note("quotes in a tab-separated file are read as ordinary characters", path)
        reading.correct("text_markup")
    for line, row in cells if len(names) > 1 else ():
        spanned = lines[line - 1 : line + sum(cell.count("\n") for cell in row)]
        has_lines = any("\n" in cell.strip() for cell in row)
        if has_lines and all(each.count(separator) == len(names) - 1 for each in spanned):
            reading.note("a quoted text spans lines that look like rows; check for a stray quote", f"{path}:{line}")
    for line, row in _body(cells, names.index(name), path, reading):
        yield line, dict(zip(names, row, strict=False))


def _cells(line: str, separator: str, *, is_spaced: bool = False) -> list[str]:
    return next(csv.reader([line], delimiter=separator, skipinitialspace=is_spaced))


def _header(lines: list[str], separators: str, reading: Reading) -> tuple[int, str, list[str]]:
    """Return the header's line (from 0), separator and names. Fall back on the first line that has several cells."""
    tried: list[tuple[int, str, list[str]]] = []
    widest = dict.fromkeys(separators, 0)
    filled = [(at, line) for at, line in enumerate(lines[:MOST_TITLE_LINES]) if line.strip(f"{separators} \n")]
    if filled[1:] and reading.keys(title := [filled[0][1].strip(f"{separators} \n")]):  # a title such as "Text"?
        for separator in widest:
            names = _cells(filled[1][1], separator, is_spaced=True)
            if reading.keys(names) and (sum(map(bool, names)) > 1 or reading.match(title) is None):
                return filled[1][0], separator, names
    for number, line in enumerate(lines[:MOST_TITLE_LINES]):
        for separator in widest:
            names = _cells(line, separator, is_spaced=True)
            width = sum(map(bool, names))
            # A title is narrower than the header. Below a line as wide as this one, the word "text" is data.
            if widest[separator] < max(width, 2) and reading.keys(names):
                return number, separator, names
            if widest[separator] < 2:
                tried.append((number, separator, names))
            widest[separator] = max(widest[separator], width)
    return max(tried, key=lambda each: min(2, sum(map(bool, each[2]))))


def _rows(lines: list[str], start: int, path: Path, separator: str, is_spaced: bool) -> Iterator[tuple[int, list[str]]]:
    """Yield the header and the rows below it, each with its first line number."""
    padded = re.compile(rf'" +(?=[{separator}]|$)')  # spaces after a closing quote, which a strict reader refuses
    trimmed = [padded.sub('"', line) for line in lines]
    reader = csv.reader(trimmed[start:], delimiter=separator, skipinitialspace=is_spaced, strict=True)
    begin = start
    try:
        for row in reader:
            end = start + reader.line_num
            if end > begin + 1 and len(row) > 1 and _are_rows(lines[begin:end], separator, len(row)):
                raise csv.Error(f"it includes the rows up to line {end}")
            if trimmed[begin:end] != lines[begin:end]:  # the text keeps its spaces
                row = next(csv.reader(lines[begin:end], delimiter=separator, skipinitialspace=is_spaced))
            yield begin + 1, row
            begin = end
    except csv.Error as error:
        raise bad_file(f"{path}:{begin + 1}:", f"a quote is not closed within its cell ({error})", QUOTING) from error


def _are_rows(lines: list[str], separator: str, width: int) -> bool:
    """Return whether the lines inside quotes look like separate rows: each has all its tabs, or they are numbered."""
    if separator == "\t":
        return all(line.count("\t") == width - 1 and not line.startswith(("\t", " ")) for line in lines)
    numbers = [int(found[1]) for line in lines if (found := re.match(rf"(\d{{1,18}})[{separator}]", line))]
    return bool(numbers) and numbers == [*range(numbers[0], numbers[0] + len(lines))]


def _body(
    rows: list[tuple[int, list[str]]], index: int, path: Path, reading: Reading
) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows below the header. Refuse rows whose cells do not line up with the header's."""
    (_, header), *body = [(line, row) for line, row in rows if "".join(row).strip() or any(row[index : index + 1])]
    if not body or any(0 < len(row) <= index for _, row in rows):
        reading.correct("text_markup")
    width = before = len(header)
    is_padded = len({len(row) for _, row in body}) == 1 and not any(any(row[width:]) for _, row in body)
    for line, row in body:
        is_broken = max(before, len(row)) < width and before + len(row) == width + 1  # one row over two lines
        if len(row) <= index or is_broken or (len(row) > width and not is_padded):
            problem = f"the header has {width} cells and this row has {len(row)}, {reprlib.repr(row)}"
            remedy = f"correct or delete the row. If a text contains separators or line breaks, {QUOTING}"
            raise bad_file(f"{path}:{line}:", problem, remedy)
        if (before := len(row)) < width:
            reading.note("some rows have too few cells; check that texts with separators are quoted", f"{path}:{line}")
        if row == header and width > 1:
            reading.note("repeated headers are left out", f"{path}:{line}")
            reading.correct("text_markup")
        else:
            yield line, row
