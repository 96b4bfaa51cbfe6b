"""Tell files of chats from files of texts, and read their chats."""

from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from distsgd.runner.data.chat_forms import BadRecordError, Chat, chat_of, form_of
from distsgd.runner.data.chat_forms import is_list_of_messages as is_chat
from distsgd.runner.data.files import bad_file, note
from distsgd.runner.data.reading import Reading
from distsgd.runner.data.records import ENDINGS, ending_of, records

LOOKED_AT = 5  # records, to tell chats from texts


def holds_chats(path: Path, column: str) -> bool:
    """Return whether a file's first records are chats. A column of texts wins over other columns."""
    reading = Reading(column, of_chats=True)
    for _, record, _ in islice(records(path, reading), LOOKED_AT) if ending_of(path) in ENDINGS else ():
        if not isinstance(record, dict):
            return is_chat(record)
        keys, name = form_of(record), reading.match(record)
        if name is not None:
            if keys and column == Reading.column:
                note(f"training on the column {name}; dataset.format=chat uses {' and '.join(keys)} instead")
            return is_chat(record[name]) and (column != Reading.column or isinstance(record[name], list))
        if keys and column == Reading.column:
            return True
    return bool(form_of(reading.header)) and reading.match(reading.header) is None and column == Reading.column


def chats(path: Path, reading: Reading) -> Iterator[tuple[str, Chat]]:
    """Yield each chat with its place in the file."""
    column = None if reading.column == Reading.column else reading.column
    first = None
    for place, record, _ in records(path, reading):
        if isinstance(record, dict):
            first = first or form_of(record)
            if (keys := form_of(record)) and first and keys != first and keys[-1] == first[-1] and not column:
                raise bad_file(f"{place}:", f"the record lacks {first[0]}, unlike the first", "correct or delete it")
            reading.note_labels(record, path)
            if column:
                reading.choose(record, place, "the record has no such key")
        try:
            yield place, chat_of(record, column)
        except BadRecordError as error:
            raise bad_file(f"{place}:", f"the record {error}", "correct or delete it") from error
