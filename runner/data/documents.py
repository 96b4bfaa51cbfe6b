"""Read the documents in a file: its whole text, or the text of each record.

Plain text is UTF-8, UTF-16, UTF-32 or Windows-1252. Records under another ending, such as JSON Lines in a .txt file,
are refused unless `dataset.column` is null. Empty texts are skipped.

<|endoftext|>, <|end_of_text|> and </s> separate documents, unless </s> closes an HTML tag. A separator that is also a
token of the pretrained model counts only when it stands alone on a line.
"""

import re
import reprlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from distsgd.runner.data.chat_forms import form_of
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.reading import Reading
from distsgd.runner.data.records import ENDINGS, ending_of, json_values, records
from distsgd.runner.data.unpacking import text_in
from distsgd.runner.errors import DataError

MARKS = ("<|endoftext|>", "<|end_of_text|>", "</s>")
HEADER = re.compile(r'[\w"]*([,;][\w"]+( [\w"]+)?)+\n|[\w" ]*(\t[\w" ]+)+\n')


def documents(path: Path, reading: Reading | None = None) -> Iterator[str]:
    """Yield the file's whole text, or the text of each record. End-of-document marks split a text further."""
    reading = reading or Reading()
    is_empty = True
    has_records = ending_of(path) in ENDINGS and (reading.column or ending_of(path) == ".parquet")
    for text in filter(None, _texts(path, reading) if has_records else [_plain_text(path, reading)]):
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


def _texts(path: Path, reading: Reading) -> Iterator[str]:
    """Yield the text of each record. A record may be only its text."""
    names, name, is_json = None, reading.column, ending_of(path) == ".json"
    for place, text, keeps_returns in records(path, reading):
        if isinstance(text, dict):
            if text.keys() != names:
                names, name = text.keys(), reading.choose(text, place, "the record has no such key")
                reading.note_labels(names, place)
            text = text[name]
        if is_json and not (name == Reading.column and isinstance(text, str)):
            reading.correct("text_markup")
        if isinstance(text, str):
            yield text if keeps_returns else text.replace("\r\n", "\n").replace("\r", "\n")
        elif text is None or text != text:
            reading.note("records whose text is null are left out", place)
        else:
            remedy = "choose another column. For a chat, use model=pretrained, or set dataset.tokenizer=FOLDER"
            raise DataError("dataset.column", reading.column, f"{place}: {reprlib.repr(text)} is not a string", remedy)


def _plain_text(path: Path, reading: Reading) -> str:
    """Return the whole text. Refuse records under another ending, or the model would learn their markup."""
    text = text_in(path)
    if not reading.column:
        return text
    header = HEADER.match(text[:1000])
    keys, cells = _first_keys(text, path), re.split(r'[,;\t"\n]', header[0]) if header else []
    if any(reading.match(names) is not None or form_of(names) for names in (keys, cells)):
        kind, ending = ("JSON", ".jsonl") if keys else ("a table", ".csv")
        remedy = f"rename it to {path.name.partition('.')[0]}{ending}, or set dataset.column=null for plain text"
        raise bad_file(path, f"begins like {kind}, but its ending means plain text", remedy)
    if keys or re.match(r'\s*\[\s*"', text):
        reading.note(f"JSON without dataset.column={reading.column} is read as plain text, markup included", path)
    elif reading.column != Reading.column:
        reading.note(f"dataset.column={reading.column} has no effect on plain text", path)
    return text


def _first_keys(text: str, path: Path) -> list[str]:
    """Return the keys of the JSON object with which a text begins, if it does."""
    with suppress(DataError):
        if start := re.match(r"\s*(\[\s*)?(?=\{)", text):
            return [*next(json_values(text[start.end() :], path))[1]]
    return []
