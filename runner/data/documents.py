"""The documents in a file: plain text, JSON, a table or parquet, compressed or not."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from distsgd.runner.data import formats, records
from distsgd.runner.data.records import Reading
from distsgd.runner.data.text_files import files
from distsgd.runner.errors import ConfigError, DataError
from distsgd.runner.text import decoded

__all__ = ["documents", "files"]

JSON = (".json", ".jsonl", ".ndjson")
TABLES = (".csv", ".tsv")
MARKS = ("<|endoftext|>", "<|end_of_text|>", "</s>")
"""What tokenizers call the end of a document."""


def documents(path: Path, reading: Reading | None = None) -> Iterator[str]:
    """The documents of a file: its whole text or the text of each record, cut at end-of-document marks.

    Args:
        reading: names the column, and collects what is noticed in the file.

    Raises:
        DataError: the file cannot be read, is not text, or has a record that could be misread.
    """
    reading = reading or Reading()
    is_empty = True
    for text in filter(None, _texts(path, reading)):
        is_empty = False
        if marks := _marks(text):
            reading.note(f"{' or '.join(marks)} separates documents", path)
            reading.correct("document_marks")
            yield from filter(str.strip, re.split(rf"\n?(?:{'|'.join(map(re.escape, marks))})\n?", text))
        else:
            yield text
    if is_empty:
        reading.note("files without any text are left out", path)


def _marks(text: str) -> list[str]:
    """The end-of-document marks in a text. A </s> that closes an HTML tag is not one."""
    found = [mark for mark in MARKS if mark in text]
    if "</s>" in found and re.search(r"[^\n](?<!</s>)<s[ >]|(?<![^\n])<s>[^<\n]*</s>(?!\n|<s>|\Z)", text):
        found.remove("</s>")
    return found


def _texts(path: Path, reading: Reading) -> Iterable[str]:
    data = formats.content(path)
    if formats.is_parquet(path, data):
        values = formats.parquet_column(path, data, lambda names: reading.choose(names, path))
        return (records.unix_lines(reading.text(value, f"{path}, row {row}")) for row, value in enumerate(values, 1))
    try:
        text = decoded(data, path, nearly=True)
    except ConfigError as error:
        raise DataError(f"dataset.root: {error}") from error
    if not reading.column:
        return [text]
    ending = formats.unpacked_name(path).suffix.lower()
    record = {} if ending in JSON else records.first_record(text)
    if ending in JSON or reading.find(record) is not None:
        return records.of_json(text, path, ending, reading)
    if (ending in TABLES and text.strip()) or records.has_header(text, reading):
        return records.of_table(text, path, ending, reading)
    if record or re.match(r'\s*\[\s*"', text):
        reading.note(f"JSON without dataset.column={reading.column} is read as plain text, markup included", path)
    elif reading.column != Reading.column:
        reading.note(f"dataset.column={reading.column} has no effect on plain text", path)
    return [text]
