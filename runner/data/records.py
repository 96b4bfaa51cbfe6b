"""Read the records in a file of texts or chats. Its ending says whether it is JSON, a table or parquet."""

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.runner.data import corpus_size, delimited
from distsgd.runner.data.chat_forms import is_list_of_messages
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.reading import Reading
from distsgd.runner.data.text_files import unpacked_name
from distsgd.runner.data.unpacking import decompressed, text_in

ENDINGS = (".jsonl", ".ndjson", ".json", ".csv", ".tsv", ".parquet")
NOT_BLANK = re.compile(r"\S")
DECODER = json.JSONDecoder()


class Record(NamedTuple):
    place: str  # for messages
    value: Any
    keeps_returns: bool = False  # the texts of a .json file with one value keep their \r, and fingerprints hash it


def ending_of(path: Path) -> str:
    return unpacked_name(path).suffix.lower()


def records(path: Path, reading: Reading) -> Iterator[Record]:
    """Yield the records of a file, which may be compressed."""
    if (ending := ending_of(path)) not in ENDINGS:
        raise bad_file(path, f"must end in one of {', '.join(ENDINGS)}", "rename it after its format")
    if ending == ".parquet":
        yield from _of_parquet(path, reading)
    elif ending not in delimited.USUAL:
        yield from _of_json(text_in(path), path, reading)
    elif (content := text_in(path)).strip():
        yield from (Record(f"{path}:{line}", row) for line, row in delimited.rows(content, path, ending, reading))


def _of_parquet(path: Path, reading: Reading) -> Iterator[Record]:
    convert = f"convert it with `duckdb -c \"copy (from '{path}') to 'texts.jsonl'\"`"
    try:
        import pyarrow.parquet
    except ImportError as error:
        remedy = f"pip install 'distsgd[text]', or {convert}"
        raise bad_file(path, "is a parquet file, which needs pyarrow", remedy) from error
    try:
        file = pyarrow.parquet.ParquetFile(pyarrow.BufferReader(decompressed(path)))
        reading.note_labels(names := file.schema_arrow.names, path)
        columns = names if reading.of_chats else [reading.choose(names, path)]
        rows = (row for batch in file.iter_batches(1024, None, columns, use_threads=False) for row in batch.to_pylist())
        for number, row in enumerate(rows, start=1):
            if not reading.of_chats or any(value not in (None, "") for value in row.values()):
                yield Record(f"{path}, row {number}", {name: _without_nulls(value) for name, value in row.items()})
    except MemoryError:  # pyarrow's is an ArrowException too
        raise corpus_size.too_large([path]) from None
    except (OSError, pyarrow.ArrowException) as error:
        remedy = f"download it again, or {convert}"
        raise bad_file(path, f"is a parquet file that cannot be read ({error})", remedy) from error


def _without_nulls(value: Any) -> Any:
    """In parquet, each object has the keys of all others in its column, such as the arguments of other tools."""
    if isinstance(value, dict):
        return {key: _without_nulls(each) for key, each in value.items() if each is not None}
    return [*map(_without_nulls, value)] if isinstance(value, list) else value


def _of_json(content: str, path: Path, reading: Reading) -> Iterator[Record]:
    """Yield the records of JSON Lines, or of one JSON value that holds them all."""
    is_lines = ending_of(path) != ".json"
    for line, value, is_alone in json_values(content, path):
        inside = _inside(value, reading) if is_alone else None
        if not is_lines and (not is_alone or (inside and inside is not value)):
            reading.correct("text_markup")
        if inside is None:
            yield Record(f"{path}:{line}", value, is_alone and not is_lines)
        for number, each in enumerate(inside or (), start=1):
            yield Record(f"{path}, record {number}", each, not is_lines)


def _inside(whole: Any, reading: Reading) -> list[Any] | None:
    """Return the records of a list, of {"data": [...]} or of a table by columns. Return None for a single record."""
    if isinstance(whole, list):
        return None if reading.of_chats and is_list_of_messages(whole) else whole
    if not isinstance(whole, dict):
        return None
    if not (keys := reading.keys(whole)):
        lists = [each for each in whole.values() if isinstance(each, list) and each]
        kinds = (dict, list) if reading.of_chats else dict  # of a record
        lists = [each for each in lists if isinstance(each[0], kinds) or len(whole) == 1]
        return _inside(lists[0], reading) if len(lists) == 1 else None
    columns = {name: cells for name, value in whole.items() if (cells := _column(value, reading)) is not None}
    if keys[0] not in columns:
        return None
    first = columns[keys[0]]
    are_chats = len(whole) == 1 and all(isinstance(each, list) for each in first.values())
    if are_chats or all(isinstance(each, dict) and reading.keys(each) for each in first.values()):
        return [*first.values()]
    if reading.of_chats and any(columns.get(name, {}).keys() != first.keys() for name in whole):
        return None
    return [{name: cells.get(row) for name, cells in columns.items()} for row in first]


def _column(value: Any, reading: Reading) -> dict[str, Any] | None:
    """Return the cells of a list, or of a column that pandas has written, by their rows."""
    if isinstance(value, dict):
        return value if all(map(str.isdigit, value)) else None
    cells = _inside(value, reading)
    return None if cells is None else {str(row): cell for row, cell in enumerate(cells)}


def json_values(content: str, path: Path) -> Iterator[tuple[int, Any, bool]]:
    """Yield each top-level JSON value as (its first line, the value, whether it is the only one)."""
    line, counted = 1, 0
    first = ahead = NOT_BLANK.search(content)
    while begin := ahead:
        line, counted = line + content.count("\n", counted, begin.start()), begin.start()
        try:
            value, end = _value_at(content, begin.start())
        except RecursionError as error:
            raise bad_file(
                f"{path}:{line}:", "the JSON is nested too deeply", "flatten or delete that record"
            ) from error
        except json.JSONDecodeError as error:
            within = f", in the value that begins in line {line}" if error.lineno != line else ""
            near = content[error.pos : error.pos + 20].partition("\n")[0]
            problem = f"is not valid JSON at {near!r} ({error.msg}: column {error.colno}{within})"
            raise bad_file(f"{path}:{error.lineno}:", problem, "correct or delete that record") from error
        ahead = NOT_BLANK.search(content, end)
        yield line, value, begin is first and ahead is None


def _value_at(content: str, start: int) -> tuple[Any, int]:
    """Return the JSON value that begins at `start`, and its end."""
    try:
        return DECODER.raw_decode(content, start)
    except ValueError:  # Python refuses an int of more than 4,300 digits. Invalid JSON fails again
        return json.JSONDecoder(parse_int=Decimal).raw_decode(content, start)
