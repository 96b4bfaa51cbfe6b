"""Text datasets for language models: the user's own files, and ten Shakespeare comedies (see shakespeare.LICENSE)."""

import bz2
import math
from collections.abc import Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from distsgd.runner.data import byte_pairs, chat_encoding, corpus_size, model_tokenizer, token_files
from distsgd.runner.data.chats import Chats
from distsgd.runner.data.documents import documents
from distsgd.runner.data.files import note
from distsgd.runner.data.fingerprint import of_nothing
from distsgd.runner.data.reading import FOR_CHATS, Reading
from distsgd.runner.data.text_files import files, split, stamps
from distsgd.runner.data.tokens import Row, Tokens
from distsgd.runner.errors import ConfigError, require

END = 0xFF  # ends each document when tokens are bytes; UTF-8 never uses this byte
HELD_OUT = 0.1
READER = 4  # part of the cache key; increase it when the same files yield different documents
Bytes = np.ndarray[tuple[int], np.dtype[np.uint8]]


def encode(texts: Iterable[str]) -> Bytes:
    """Return the UTF-8 bytes of the texts, with END after each text that is not empty.

    >>> encode(["ab", "", "é"])
    array([ 97,  98, 255, 195, 169, 255], dtype=uint8)
    """
    joined = b"".join(text.encode("utf-8", "surrogatepass") + bytes([END]) for text in texts if text)
    return np.frombuffer(joined, dtype=np.uint8)


def text(
    *,
    root: str | None = None,
    length: int = 128,
    held_out: float = HELD_OUT,
    vocabulary: int | None = None,
    tokenizer: str | None = None,
    train_samples: int | None = None,
    test_samples: int | None = None,
    evaluated_samples: int | None = None,
    column: str | None = "text",
    by_name: bool = True,
    token_bits: int | None = None,
    format: str | None = None,  # noqa: A002
    loss: str = "answers",
    template: str | None = None,
    marks: str | None = None,
) -> Tokens | Chats:
    """Load texts, chats or token files. conf/dataset/text.yaml and docs/data.md explain the arguments."""
    if root is None:
        raise ConfigError("dataset.root", None, "must name the text: a file, a folder, or a pattern like 'texts/*.txt'")
    sizes: dict[str, Any] = {"length": length, "train_samples": train_samples, "test_samples": test_samples}
    sizes["evaluated_samples"] = evaluated_samples if test_samples is None else None
    require(format in (None, "text", "chat"), "dataset.format", format, "must be text, chat, or null to detect it")
    require(loss in ("answers", "all"), "dataset.loss", loss, "must be answers or all")
    marks = _checked_marks(marks, tokenizer)
    found = split(files(root), by_name=by_name)
    if found.held_out and held_out != HELD_OUT:
        problem = f"has no effect, because the file {found.held_out[0].name} in {root} is the held-out text"
        remedy = "leave it out, or ignore file names with dataset.by_name=false"
        raise ConfigError("dataset.held_out", held_out, problem, remedy)
    note(found.describe(held_out))
    if format == "chat":
        require(tokenizer and vocabulary is None, "dataset.format", format, FOR_CHATS)
        settings = chat_encoding.Settings(str(tokenizer), template, marks, column or "text", sizes.pop("length"), loss)
        return Chats(found, settings, held_out=held_out, **sizes)
    require(template is None, "dataset.template", template, f"is for chats, and {root} holds texts", "leave it out")
    if found.has_tokens:
        problem = f"has no effect, because {root} is already tokenized"
        remedy = "leave it out, and give the vocabulary size with dataset.vocabulary"
        require(tokenizer is None, "dataset.tokenizer", tokenizer, problem, remedy)
        require(column == Reading.column, "dataset.column", column, problem, "leave it out")
        train, test, classes, corrections = token_files.map_files(found, vocabulary, token_bits)
        if test is None:
            train, test = train.cut(_end_of_training(len(train), held_out))
        if test_samples is None and evaluated_samples is None and len(test) > token_files.MOST_EVALUATED + length:
            sizes["test_samples"] = token_files.MOST_EVALUATED // length
        paths, applied = [*found.train, *found.held_out], [*found.corrections, *corrections]
        data = Tokens(train, test, classes=classes, files=paths, corrections=applied, **sizes)
        return _announced(data, test, most=token_files.MOST_EVALUATED)
    if token_bits is not None:
        raise ConfigError("dataset.token_bits", token_bits, f"{root} has no token files (*.bin, *.npy)", "leave it out")
    reading = Reading(column or "", has_separators=marks != "text")

    def read_files(paths: list[Path]) -> Bytes:
        try:
            tokens = encode(each for path in paths for each in documents(path, reading))
        except MemoryError:
            raise corpus_size.too_large(paths) from None
        if not len(tokens):
            others = f", nor do the {len(paths) - 1} files after it" if paths[1:] else ""
            raise ConfigError("dataset.root", root, f"{paths[0]} contains no text{others}")
        return tokens

    def parts() -> tuple[Bytes, Bytes]:
        if marks == "tokens" and tokenizer:
            reading.tokens = {*model_tokenizer.opened(tokenizer).added.values()}
        tokens = read_files(found.train)
        return (tokens, read_files(found.held_out)) if found.held_out else _cut(tokens, held_out, reading.tokens)

    key = [READER, column, stamps(found.train), stamps(found.held_out), held_out]
    train, test, about = _tokenized(parts, key, vocabulary, tokenizer, reading.findings, marks)
    about["corrections"] = [*about.get("corrections", ()), *found.corrections, *reading.findings["corrections"]]
    for remark, place in reading.findings["notes"].items():
        note(f"{remark} (first in {place})")
    return _announced(Tokens(train, test, **about, **sizes), test)


def shakespeare(
    *,
    length: int = 128,
    held_out: float = HELD_OUT,
    vocabulary: int | None = None,
    tokenizer: str | None = None,
    train_samples: int | None = None,
    test_samples: int | None = None,
    marks: str | None = None,
) -> Tokens:
    """Load 1.17 million characters. By default, The Tempest and the end of The Winter's Tale are held out."""
    path = Path(__file__).with_name("shakespeare.txt.bz2")

    def parts() -> tuple[Bytes, Bytes]:
        return _cut(encode(bz2.decompress(path.read_bytes()).decode().split("\f")), held_out)

    marks = _checked_marks(marks, tokenizer)
    train, test, about = _tokenized(parts, ["shakespeare", held_out], vocabulary, tokenizer, marks=marks)
    about["fingerprint"] = of_nothing if tokenizer is None else None
    data = Tokens(train, test, length=length, train_samples=train_samples, test_samples=test_samples, **about)
    return _announced(data, test)


def _checked_marks(marks: str | None, tokenizer: str | None) -> str | None:
    """Return how special tokens in the text are read. A folder is always opened as a model's tokenizer."""
    require(marks in (None, *model_tokenizer.MARKS), "dataset.marks", marks, "must be tokens, text or null")
    require(tokenizer or marks != "tokens", "dataset.marks", marks, "needs dataset.tokenizer", "leave it out")
    return marks or ("tokens" if tokenizer and Path(tokenizer).expanduser().is_dir() else None)


def _tokenized(
    parts: Callable[[], tuple[Bytes, Bytes]],
    key: list[Any],
    vocabulary: int | None,
    tokenizer: str | None,
    findings: dict[str, Any] | None = None,
    marks: str | None = None,
) -> tuple[Row, Row, dict[str, Any]]:
    """Like `byte_pairs.tokens`, but use the bytes as tokens if there is neither a vocabulary nor a tokenizer."""
    if vocabulary is None and tokenizer is None:
        train, test = parts()
        begins = np.concatenate([[0], np.flatnonzero(train == END) + 1])
        per_token = np.count_nonzero(test != END) / max(1, len(test))  # END is a token, but not a byte of the text
        return Row(train), Row(test), {"classes": 256, "documents": begins, "bytes_per_token": float(per_token)}

    def texts() -> tuple[list[str], list[str]]:
        train, test = (part.tobytes().split(bytes([END])) for part in parts())
        lenient = partial(bytes.decode, errors="ignore")  # the split may have cut a character in two
        return [*filter(None, map(lenient, train))], [*filter(None, map(lenient, test))]

    return byte_pairs.tokens(texts, key, vocabulary, tokenizer, findings, marks)


def _announced(data: Tokens, held_out: Row, most: float = math.inf) -> Tokens:
    """Note which samples are evaluated, and return `data`. Evaluating more than `most` tokens needs `test_samples`."""
    count = (len(held_out) - 1) // data.length
    samples = f"{count:,} held-out samples of {data.length} tokens"
    setting = "evaluated_samples=null" if data.is_sampled and len(held_out) <= most else f"test_samples={count}"
    if data.test_size == count:
        note(f"evaluation uses all {samples}")
    else:
        which = f"{data.test_size:,} of {samples}"
        which = f"{which}, evenly spread" if data.is_sampled else f"the first {which}"
        note(f"evaluation uses {which}; dataset.{setting} uses all")
    return data


def _cut(text: Bytes, held_out: float, marks: Collection[str] = ()) -> tuple[Bytes, Bytes]:
    """Split off the end of a text before tokenizing, so that every tokenizer holds out the same characters."""
    end = _end_of_training(len(text), held_out)
    for mark in map(str.encode, marks):  # half a mark would be trained as letters
        near = max(0, end - len(mark) + 1)
        if (found := text[near : end + len(mark) - 1].tobytes().find(mark)) >= 0:
            end = near + found
    return text[:end], text[end:]


def _end_of_training(size: int, held_out: float) -> int:
    require(0 < held_out < 1, "dataset.held_out", held_out, "must be between 0 and 1, such as 0.1")
    return size - round(size * held_out)
