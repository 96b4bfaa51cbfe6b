"""Read the documents in a file of plain text, JSON, CSV or parquet, compressed or not."""

import io
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from distsgd.core.text import decoded
from distsgd.runner.data import corpus_size, records
from distsgd.runner.data.corpus_size import PACKED, UNPACKING_ERRORS, ZSTD
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.records import Reading
from distsgd.runner.data.text_files import unpacked_name
from distsgd.runner.errors import ConfigError, DataError

JSON = (".json", ".jsonl", ".ndjson")
TABLES = (".csv", ".tsv")
MARKS = ("<|endoftext|>", "<|end_of_text|>", "</s>")
UNREADABLE = {  # the first bytes of a file -> what it is and how to convert it
    rb"PK\x03\x04": "a zip archive; unpack it with `unzip {}`",
    rb"(?s).{257}ustar(\0|  \0)": "a tar archive; unpack it with `tar -xf {}`",
    rb"7z\xbc\xaf": "a 7z archive; unpack it with `7z x {}`",
    rb"Rar!\x1a": "a RAR archive; unpack it with `unrar x {}`",
    rb"\x04\x22\x4d\x18": "compressed with lz4; unpack it with `lz4 -d {}`",
    rb"%PDF-": "a PDF; convert it with `pdftotext {}`",
    rb"\{\\rtf": "rich text; convert it with `pandoc {} -f rtf -t plain -o text.txt`",
    rb"\xd0\xcf\x11\xe0": "a Word or Excel file; save it as plain text or as CSV UTF-8",
    rb"ARROW1\0|\xff{4}": "an Arrow file; export it with `to_parquet` of the library that wrote it",
    rb"\x80[\x02-\x05]": "a Python pickle; export its texts as JSON Lines",
    rb"SQLite format 3\0": "an SQLite database; export it with `sqlite3 -json {} 'select text from TABLE'`",
    rb"\x89PNG|\xff\xd8\xff|GIF8[79]a": "an image; move it elsewhere",
    rb"version https://git-lfs": "a Git LFS pointer; fetch the data with `git lfs pull`",
}
ZIPPED = {  # formats that are zip archives inside
    **dict.fromkeys((".docx", ".odt", ".epub"), "a document; convert it with `pandoc {} -t plain -o text.txt`"),
    **dict.fromkeys((".xlsx", ".ods"), "a spreadsheet; save it as CSV UTF-8"),
    **dict.fromkeys((".npz", ".pt", ".pth"), "an archive of arrays; save the tokens with `numpy.save`"),
}


def documents(path: Path, reading: Reading | None = None) -> Iterator[str]:
    """Yield the file's whole text, or the text of each record. End-of-document marks split a text further."""
    reading = reading or Reading()
    is_empty = True
    for text in filter(None, _texts(path, reading)):
        is_empty = False
        if marks := _separators(text, reading):
            reading.note(f"{' or '.join(marks)} separates documents", path)
            reading.correct("document_marks")
            yield from filter(str.strip, re.split(rf"(?m)\n?(?:{'|'.join(marks.values())})\n?", text))
        else:
            yield text
    if is_empty:
        reading.note("files without any text are left out", path)


def _separators(text: str, reading: Reading) -> dict[str, str]:
    """Return the marks that separate documents in this text, each with its pattern."""
    marks = _marks(text) if reading.has_separators else []
    patterns = {mark: f"^{re.escape(mark)}$" if mark in reading.tokens else re.escape(mark) for mark in marks}
    return {mark: pattern for mark, pattern in patterns.items() if re.search(pattern, text, re.MULTILINE)}


def _marks(text: str) -> list[str]:
    """Return the end-of-document marks in a text. A </s> that closes an HTML tag does not count."""
    found = [mark for mark in MARKS if mark in text]
    if "</s>" in found and re.search(r"[^\n](?<!</s>)<s[ >]|(?<![^\n])<s>[^<\n]*</s>(?!\n|<s>|\Z)", text):
        found.remove("</s>")
    return found


def _texts(path: Path, reading: Reading) -> Iterable[str]:
    data = decompressed(path)
    if is_parquet(path, data):
        with parquet_file(path, data) as file:
            values = file.read([reading.choose(file.schema_arrow.names, path)], use_threads=False).column(0).to_pylist()
        return (records.unix_lines(reading.text(value, f"{path}, row {row}")) for row, value in enumerate(values, 1))
    text = text_in(path, data)
    if not reading.column:
        return [text]
    ending = unpacked_name(path).suffix.lower()
    record = {} if ending in JSON else records.first_record(text, path)
    if ending in JSON or reading.match(record) is not None:
        return records.json_texts(text, path, ending, reading)
    if (ending in TABLES and text.strip()) or records.has_header(text, reading):
        return records.of_table(text, path, ending, reading)
    if record or re.match(r'\s*\[\s*"', text):
        reading.note(f"JSON without dataset.column={reading.column} is read as plain text, markup included", path)
    elif reading.column != Reading.column:
        reading.note(f"dataset.column={reading.column} has no effect on plain text", path)
    return [text]


def is_parquet(path: Path, data: bytes) -> bool:
    return data[:4] == data[-4:] == b"PAR1" or path.suffix.lower() == ".parquet"  # a truncated file has only the name


@contextmanager
def parquet_file(path: Path, data: bytes) -> Iterator[Any]:
    query = f"copy (from '{path}') to 'texts.jsonl'"
    with _pyarrow(path, "parquet", f'convert it with `duckdb -c "{query}"`') as pyarrow:
        yield pyarrow.parquet.ParquetFile(pyarrow.BufferReader(data))


def text_in(path: Path, data: bytes) -> str:
    try:
        return decoded(data, path)
    except ConfigError as error:
        raise DataError("dataset.root", ..., str(error)) from error


def decompressed(path: Path) -> bytes:
    """Return the decompressed bytes of a file. Refuse formats that have to be converted first."""
    quoted = shlex.quote(str(path))
    try:
        data = path.read_bytes()
        if unpack := next((unpack for begin, unpack in PACKED.items() if data.startswith(begin)), None):
            data = corpus_size.unpacked(unpack(io.BytesIO(data)), path)
    except DataError:
        raise
    except UNPACKING_ERRORS as error:
        raise bad_file(path, f"cannot be read ({error})") from error
    if data.startswith(ZSTD):
        with _pyarrow(path, "zstd", f"unpack it with `zstd -d --long=31 {quoted}`") as pyarrow:
            data = corpus_size.unpacked(pyarrow.CompressedInputStream(pyarrow.BufferReader(data), "zstd"), path)
    for begin, what in UNREADABLE.items():
        if re.match(begin, data):
            advice = ZIPPED.get(path.suffix.lower(), what).format(quoted)
            raise bad_file(path, f"is {advice}", "then set dataset.root to only the text files, as in 'texts/*.txt'")
    return data


@contextmanager
def _pyarrow(path: Path, kind: str, otherwise: str) -> Iterator[Any]:
    """Yield the package pyarrow. Raise a DataError if it is missing or cannot read the file."""
    try:
        import pyarrow.parquet
    except ImportError as error:
        remedy = f"pip install 'distsgd[text]', or {otherwise}"
        raise bad_file(path, f"is a {kind} file, which needs pyarrow", remedy) from error
    try:
        yield pyarrow
    except MemoryError:  # pyarrow's is an ArrowException too
        raise corpus_size.too_large([path]) from None
    except (OSError, pyarrow.ArrowException) as error:
        remedy = f"download it again, or {otherwise}"
        raise bad_file(path, f"is a {kind} file that cannot be read ({error})", remedy) from error
