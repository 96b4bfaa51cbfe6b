"""Extract the texts from JSON and from tables. Ambiguous input is refused with its line number."""

import csv
import json
import re
import reprlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice
from pathlib import Path
from typing import Any

from distsgd.runner.data.chat_forms import folded, form_of
from distsgd.runner.data.files import bad_file
from distsgd.runner.errors import DataError

SEPARATORS, USUAL = ",;\t|", {".csv": ",", ".tsv": "\t"}
MOST_TITLE_LINES = 20
LINE, NOT_BLANK = re.compile(r".*\n|.+"), re.compile(r"\S")
DECODER = json.JSONDecoder()
QUOTING = 'put texts in double quotes, and write a quote inside a text as ""'
LABELS = {"class", "category", "sentiment", "target", "emotion", "intent", "rating"}
FOR_CHATS = "these are chats, which need a model's tokenizer: use model=pretrained, or set dataset.tokenizer=FOLDER"


@dataclass
class Reading:
    """The column to read from the files of a dataset, and the notes and corrections that reading them produced."""

    column: str = "text"  # a column name or JSON key; with "", every file is plain text
    findings: dict[str, Any] = field(default_factory=lambda: {"corrections": [], "notes": {}})
    has_separators: bool = field(default=True, kw_only=True)  # marks such as <|endoftext|> end a document
    tokens: Collection[str] = field(default=(), kw_only=True)  # these do so only if they stand alone in their line

    def note(self, what: str, place: object) -> None:
        self.findings["notes"].setdefault(what, str(place))

    def correct(self, name: str) -> None:
        if name not in self.findings["corrections"]:
            self.findings["corrections"].append(name)

    def note_labels(self, names: Collection[str], place: object) -> None:
        for name in names:
            if (folded(name) in LABELS or "label" in folded(name)) and name != self.match(names):
                what = "this run trains a LANGUAGE MODEL on the texts. For a classifier, see docs/own-loop.md#trainer"
                self.note(f"the column {folded(name)} is ignored: {what}", place)

    def match(self, names: Collection[str]) -> str | None:
        """Return the name that matches the column: exactly, or else ignoring case and surrounding spaces."""
        if self.column in names:
            return self.column
        alike = [name for name in names if name.strip().casefold() == self.column.casefold()]
        return alike[0] if len(alike) == 1 else None

    def choose(self, names: Collection[str], place: object, problem: str = "has no such column") -> str:
        """Return the name that matches the column, or raise a DataError that lists the names."""
        if (name := self.match(names)) is None:
            listed = ", ".join(repr(each[:30]) for each in islice(names, 12)) or "no names"
            remedy = "set dataset.column=NAME to one of these, or dataset.column=null to read the file as plain text"
            if form_of(names) and self.column == Reading.column:
                remedy = f"{FOR_CHATS}. To train on one column alone, set dataset.column=NAME"
            raise DataError("dataset.column", self.column, f"{place}: {problem}; it has {listed}", remedy)
        self.note_labels(names, place)
        return name

    def text(self, value: Any, place: str) -> str:
        """Return a value of the column as a string. Null and NaN become ""."""
        if isinstance(value, str):
            return value
        if value is None or value != value:
            self.note("records whose text is null are left out", place)
            return ""
        remedy = "choose another column. For a chat, use model=pretrained, or set dataset.tokenizer=FOLDER"
        raise DataError("dataset.column", self.column, f"{place}: {reprlib.repr(value)} is not a string", remedy)


def unix_lines(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")


def first_record(content: str, path: Path = Path()) -> dict[str, Any]:
    """Return the first JSON object in a file, or {} if the file does not start with one."""
    try:
        value = next(values(content, path))[1] if re.match(r"\s*(\[\s*)?\{", content) else {}
    except DataError as error:
        if isinstance(error.__cause__, RecursionError):  # this is JSON, so it must not be read as plain text
            raise
        return {}
    return dict(value[0] if isinstance(value, list) else value)


def json_texts(content: str, path: Path, ending: str, reading: Reading) -> Iterator[str]:
    """Yield the texts of JSON Lines, or of one JSON value that holds all records."""
    is_lines = ending in (".jsonl", ".ndjson")
    for line, value, is_alone in values(content, path):
        records = _records(value, reading) if is_alone else None
        if isinstance(value, dict) and records is not None:  # a table by columns
            reading.note_labels(value, path)
        is_simple = ending == ".json" and is_alone and (records is None or records is value)
        for number, record in enumerate([value] if records is None else records, start=1):
            place = f"{path}:{line}" if records is None else f"{path}, record {number}"
            key, found = reading.column, record
            if isinstance(record, dict | list):
                key = reading.choose(record if isinstance(record, dict) else (), place, "the record has no such key")
                found = dict(record)[key]
            if not is_lines and not (is_simple and key == "text" and isinstance(found, str)):
                reading.correct("text_markup")
            text = reading.text(found, place)
            yield unix_lines(text) if is_lines or not is_alone else text


def values(content: str, path: Path) -> Iterator[tuple[int, Any, bool]]:
    """Yield each top-level JSON value as (its first line, the value, whether it is the only one)."""
    line, counted = 1, 0
    first = ahead = NOT_BLANK.search(content)
    while begin := ahead:
        line, counted = line + content.count("\n", counted, begin.start()), begin.start()
        try:
            value, end = value_at(content, begin.start())
        except RecursionError as error:
            raise bad_file(
                f"{path}:{line}:", "the JSON is nested too deeply", "flatten or delete that record"
            ) from error
        except json.JSONDecodeError as error:
            within = f", in the value that begins in line {line}" if error.lineno != line else ""
            problem = f"is not valid JSON ({error.msg}: column {error.colno}{within})"
            raise bad_file(f"{path}:{error.lineno}:", problem, "correct or delete that record") from error
        ahead = NOT_BLANK.search(content, end)
        yield line, value, begin is first and ahead is None


def value_at(content: str, start: int) -> tuple[Any, int]:
    """Return the JSON value that begins at `start`, and its end."""
    try:
        return DECODER.raw_decode(content, start)
    except ValueError:  # Python refuses an int of more than 4,300 digits. Invalid JSON fails again
        return json.JSONDecoder(parse_int=Decimal).raw_decode(content, start)


def _records(value: Any, reading: Reading) -> list[Any] | None:
    """Return the records of a list, of {"data": [...]} or of a pandas column. Return None for a single record."""
    if not isinstance(value, dict):
        return value if isinstance(value, list) else None
    if (key := reading.match(value)) is not None:
        column = value[key]
        if isinstance(column, dict) and all(index.isdigit() for index in column):
            return [*column.values()]
        return column if isinstance(column, list) else None
    lists = [each for each in value.values() if isinstance(each, list) and each]
    lists = [each for each in lists if isinstance(each[0], dict) or len(value) == 1]
    return lists[0] if len(lists) == 1 else None


def has_header(content: str, reading: Reading) -> bool:
    """Return whether the first line is a table header with the column. Spreadsheets save such tables as .txt."""
    header = re.match(r'[\w"]*([,;][\w"]+( [\w"]+)?)+\n|[\w" ]*(\t[\w" ]+)+\n', content[:1000])
    return header is not None and reading.match(re.split(r'[,;\t"\n]', header[0])) is not None


def of_table(content: str, path: Path, ending: str, reading: Reading) -> list[str]:
    """Return the texts in one column of a table."""
    rows, names = rows_of_table(content, path, ending, reading), header_of(content, ending, reading)
    index = names.index(reading.choose(names, path))
    return [row[index] for _, row in rows]


def header_of(content: str, ending: str, reading: Reading) -> list[str]:
    """Return the names of a table's columns."""
    csv.field_size_limit(1 << 30)
    lines = [line[0] for line in islice(LINE.finditer(content), MOST_TITLE_LINES)]
    return _header(lines, USUAL.get(ending, "") + SEPARATORS, reading)[2]


def rows_of_table(content: str, path: Path, ending: str, reading: Reading) -> list[tuple[int, list[str]]]:
    """Return the rows below the header, each with its first line number."""
    csv.field_size_limit(1 << 30)
    lines, usual = LINE.findall(content), USUAL.get(ending, "")
    start, separator, names = _header(lines, usual + SEPARATORS, reading)
    name = reading.choose(names, f"{path}:{start + 1}")
    if names.count(name) > 1:
        raise DataError("dataset.column", reading.column, f"{path}:{start + 1}: duplicate column name", "rename one")
    if start:
        reading.note("lines above a table's header are left out", f"{path}:1")
    is_spaced = name not in _cells(lines[start], separator)
    if start or separator != usual or name != "text" or is_spaced:
        reading.correct("text_markup")
    try:
        rows = [*_rows(lines, start, path, separator, is_spaced)]
    except DataError:
        # Many programs write tab-separated files without quoting. Then every line has exactly the header's cells.
        rows = [(at, line.rstrip("\n").split("\t")) for at, line in enumerate(lines, 1) if at > start and line.strip()]
        if separator != "\t" or len(names) == 1 or '"' in lines[start] or {len(row) for _, row in rows} != {len(names)}:
            raise
        reading.note("quotes in a tab-separated file are read as ordinary characters", path)
        reading.correct("text_markup")
    for line, row in rows if len(names) > 1 else ():
        spanned = lines[line - 1 : line + sum(cell.count("\n") for cell in row)]
        if spanned[1:] and all(each.count(separator) == len(names) - 1 for each in spanned):
            reading.note("a quoted text spans lines that look like rows; check for a stray quote", f"{path}:{line}")
    return [*_body(rows, names.index(name), path, reading)]


def _cells(line: str, separator: str, *, is_spaced: bool = False) -> list[str]:
    return next(csv.reader([line], delimiter=separator, skipinitialspace=is_spaced))


def _header(lines: list[str], separators: str, reading: Reading) -> tuple[int, str, list[str]]:
    """Return the header's line (from 0), separator and names. Fall back on the first line that has several cells."""
    tried: list[tuple[int, str, list[str]]] = []
    widest = dict.fromkeys(separators, 0)
    filled = [(at, line) for at, line in enumerate(lines[:MOST_TITLE_LINES]) if line.strip(f"{separators} \n")]
    if filled[1:] and reading.match([filled[0][1].strip(f"{separators} \n")]) is not None:  # a title such as "Text"?
        for separator in widest:
            names = _cells(filled[1][1], separator, is_spaced=True)
            if sum(map(bool, names)) > 1 and reading.match(names) is not None:
                return filled[1][0], separator, names
    for number, line in enumerate(lines[:MOST_TITLE_LINES]):
        for separator in widest:
            names = _cells(line, separator, is_spaced=True)
            width = sum(map(bool, names))
            # A title is narrower than the header. Below a line as wide as this one, the word "text" is data.
            if widest[separator] < max(width, 2) and reading.match(names) is not None:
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
            remedy = f"correct or delete the row. If a text contains separators or line breaks, {QUOTING}"
            raise bad_file(f"{path}:{line}:", f"the header has {width} cells and this row has {len(row)}", remedy)
        if (before := len(row)) < width:
            reading.note("some rows have too few cells; check that texts with separators are quoted", f"{path}:{line}")
        if row == header and width > 1:
            reading.note("repeated headers are left out", f"{path}:{line}")
            reading.correct("text_markup")
        else:
            yield line, row
