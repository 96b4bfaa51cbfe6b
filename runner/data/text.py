"""Text for language models: files of one's own, and ten comedies of Shakespeare (see shakespeare.LICENSE)."""

from __future__ import annotations

import bz2
import math
from collections.abc import Callable, Iterable
from functools import partial
from importlib import resources
from pathlib import Path
from typing import Any

import numpy as np

from distsgd.runner.data import byte_pairs, token_files
from distsgd.runner.data.documents import documents
from distsgd.runner.data.files import notes
from distsgd.runner.data.fingerprint import of_nothing
from distsgd.runner.data.records import Reading
from distsgd.runner.data.text_files import files, split
from distsgd.runner.data.tokens import Row, Tokens
from distsgd.runner.errors import ConfigError

END = 0xFF
"""The token after each document, where a token is a byte. It is in no text: UTF-8 has no such byte."""
HELD_OUT = 0.1
READER = 2
"""Part of the key of cached tokens. Raise it when the same files come to give other documents."""
Bytes = np.ndarray[tuple[int], np.dtype[np.uint8]]


def encode(texts: Iterable[str]) -> Bytes:
    """Texts as their bytes in UTF-8, with END after each that is not empty.

    >>> encode(["ab", "", "é"])
    array([ 97,  98, 255, 195, 169, 255], dtype=uint8)
    """
    joined = b"".join(text.encode("utf-8", "surrogatepass") + bytes([END]) for text in texts if text)
    return np.frombuffer(joined, dtype=np.uint8)


def decode(tokens: Bytes) -> list[str]:
    """The texts again."""
    return [text.decode("utf-8", "surrogatepass") for text in tokens.tobytes().split(bytes([END]))[:-1]]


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
) -> Tokens:
    """A data set of text files or token files: see `text_files`, `documents` and `token_files`.

    Args:
        root: a file, a folder, or a pattern.
        length: tokens of a sample.
        held_out: the share at the end of the text that is held out, unless there are validation or test files.
        vocabulary: how many tokens to learn; None: each byte is one. For token files, the size of their vocabulary;
            None: GPT-2's.
        tokenizer: a tokenizer.json, in place of learning one.
        train_samples: train on the first so many samples; None: on all.
        test_samples: evaluate the first so many held-out samples, whatever `evaluated_samples` says.
        evaluated_samples: evaluate at most so many samples, spread evenly over the held-out text. None: all, but no
            more than the first 10,485,760 tokens of token files.
        column: the column or JSON key that holds the texts; None: read every file as plain text.
        by_name: whether names decide which files are trained on, held out and left out.
        token_bits: the width of a token in files without a header; None: detect it.

    Raises:
        ConfigError: an option is wrong.
        DataError: there are no files, or one is not text.
        ValueError: there is less text than the samples need.
    """
    if root is None:
        raise ConfigError("dataset.root=null: name the text: a file, a folder, or a pattern such as 'texts/*.txt'")
    few: dict[str, Any] = {"length": length, "train_samples": train_samples, "test_samples": test_samples}
    few["evaluated_samples"] = evaluated_samples if test_samples is None else None
    found = split(files(root), by_name=by_name)
    if found.held_out and held_out != HELD_OUT:
        raise ConfigError(
            f"dataset.held_out={held_out}: {root} has a file that is held out, {found.held_out[0].name}; leave the "
            "setting out, or ignore the names with dataset.by_name=false"
        )
    notes[found.describe(held_out)] = None
    if found.has_tokens:
        for key, value, default in (("tokenizer", tokenizer, None), ("column", column, Reading.column)):
            if value != default:
                raise ConfigError(
                    f"dataset.{key}={value}: {root} has tokens already; leave it out. "
                    "dataset.vocabulary gives the size of their vocabulary"
                )
        train, test, classes, corrections = token_files.of_split(found, vocabulary, token_bits)
        if test is None:
            train, test = train.cut(_end_of_training(len(train), held_out))
        if test_samples is None and evaluated_samples is None and len(test) > token_files.MOST_EVALUATED + length:
            few["test_samples"] = token_files.MOST_EVALUATED // length
        data = Tokens(train, test, classes=classes, corrections=[*found.corrections, *corrections], **few)
        return _announced(data, test, most=token_files.MOST_EVALUATED)
    if token_bits is not None:
        raise ConfigError(f"dataset.token_bits={token_bits}: {root} has no token files (*.bin, *.npy); leave it out")
    reading = Reading(column or "")

    def read(paths: list[Path]) -> Bytes:
        tokens = encode(each for path in paths for each in documents(path, reading))
        if not len(tokens):
            others = f", nor in the {len(paths) - 1} files after it" if paths[1:] else ""
            raise ConfigError(f"dataset.root={root}: {paths[0]}: there is no text in it{others}")
        return tokens

    def parts() -> tuple[Bytes, Bytes]:
        return (read(found.train), read(found.held_out)) if found.held_out else _cut(read(found.train), held_out)

    stamps = [
        [(str(path.absolute()), status.st_size, status.st_mtime_ns) for path in paths for status in [path.stat()]]
        for paths in (found.train, found.held_out)
    ]
    train, test, about = _tokenized(parts, [READER, column, stamps, held_out], vocabulary, tokenizer, reading.findings)
    about["corrections"] = [*about.get("corrections", ()), *found.corrections, *reading.findings["corrections"]]
    notes.update({f"{what} (first in {place})": None for what, place in reading.findings["notes"].items()})
    return _announced(Tokens(train, test, **about, **few), test)


def shakespeare(
    *,
    length: int = 128,
    held_out: float = HELD_OUT,
    vocabulary: int | None = None,
    tokenizer: str | None = None,
    train_samples: int | None = None,
    test_samples: int | None = None,
) -> Tokens:
    """Ten comedies, 1.17 million characters. The Tempest is held out, and the end of The Winter's Tale.

    Arguments and errors as those of `text`.
    """
    path = Path(str(resources.files("distsgd.runner.data") / "shakespeare.txt.bz2"))

    def parts() -> tuple[Bytes, Bytes]:
        return _cut(encode(bz2.decompress(path.read_bytes()).decode().split("\f")), held_out)

    train, test, about = _tokenized(parts, ["shakespeare", held_out], vocabulary, tokenizer)
    about["fingerprint"] = of_nothing if tokenizer is None else None
    data = Tokens(train, test, length=length, train_samples=train_samples, test_samples=test_samples, **about)
    return _announced(data, test)


def _tokenized(
    parts: Callable[[], tuple[Bytes, Bytes]],
    key: list[Any],
    vocabulary: int | None,
    tokenizer: str | None,
    findings: dict[str, Any] | None = None,
) -> tuple[Row, Row, dict[str, Any]]:
    """The tokens of the training text and of the held-out text, and more arguments for `Tokens`.

    Args:
        parts: reads the two texts, unless their tokens are cached under `key`.
        findings: filled by `parts`, or from the cache.
    """
    if vocabulary is None and tokenizer is None:
        train, test = parts()
        begins = np.concatenate([[0], np.flatnonzero(train == END) + 1])
        of_text = np.count_nonzero(test != END) / max(1, len(test))  # END is a token, but not a byte of the text
        return Row(train), Row(test), {"classes": 256, "documents": begins, "bytes_per_token": float(of_text)}

    def texts() -> tuple[list[str], list[str]]:
        train, test = (part.tobytes().split(bytes([END])) for part in parts())
        whole = partial(bytes.decode, errors="ignore")  # a character may have been cut in two
        return [*filter(None, map(whole, train))], [*filter(None, map(whole, test))]

    return byte_pairs.tokens(texts, key, vocabulary, tokenizer, findings)


def _announced(data: Tokens, held_out: Row, most: float = math.inf) -> Tokens:
    """Notes what is evaluated, and returns `data`. It takes `test_samples` to evaluate more than `most` tokens."""
    count = (len(held_out) - 1) // data.length
    samples = f"{count:,} held-out samples of {data.length} tokens"
    setting = "evaluated_samples=null" if data.is_sampled and len(held_out) <= most else f"test_samples={count}"
    if data.test_size == count:
        notes[f"evaluation uses all {samples}"] = None
    else:
        which = f"{data.test_size:,} of {samples}"
        which = f"{which}, evenly spread" if data.is_sampled else f"the first {which}"
        notes[f"evaluation uses {which}; dataset.{setting} uses all"] = None
    return data


def _cut(text: Bytes, held_out: float) -> tuple[Bytes, Bytes]:
    """Cuts off the end of a text, so that the same characters are held out whatever the tokens are."""
    end = _end_of_training(len(text), held_out)
    return text[:end], text[end:]


def _end_of_training(size: int, held_out: float) -> int:
    if not 0 < held_out < 1:
        raise ConfigError(f"dataset.held_out={held_out}: must be a share between 0 and 1, such as 0.1")
    return size - round(size * held_out)
