"""Text as tokens: by your tokenizer, or by GPT-2's byte pair encoding (Sennrich et al. 2016), learnt from the text."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from distsgd.runner.data.files import notes
from distsgd.runner.data.fingerprint import of_content, of_files
from distsgd.runner.data.token_cache import Encoded, cached
from distsgd.runner.data.tokens import Row
from distsgd.runner.errors import ConfigError

if TYPE_CHECKING:
    from tokenizers import Tokenizer

END = "<|endoftext|>"
"""The token after each document, in a vocabulary that is learnt here."""
OTHER_ENDS = (
    *("<|end_of_text|>", "<\uff5cend\u2581of\u2581sentence\uff5c>", "<eos>", "</s>"),  # Llama 3, DeepSeek, Gemma, T5
    *("<EOS>", "[EOS]", "<|eos|>", "<EOS_TOKEN>", "<EOT>", "<eod>", "<|im_end|>", "[SEP]"),
)
"""What other tokenizers call that token, in order of preference."""
LEAST = 257
"""Tokens: all bytes, and END."""
LONGEST = 8192
"""A word with more characters is cut into parts, because learning takes quadratic time in a word's length."""
PART = 512
"""The characters of such a part."""
MOST_PARTS = 4096
"""Tokens are learnt from at most this many parts, spread evenly."""
BETWEEN_WORDS = r"(?:(?=[ \t\r\n]\S)|(?<=[^\W_])(?=\W)|(?<=[0-9])(?=[A-Za-z])|\Z)"
"""Places that no learnt token reaches across."""
PIECES = re.compile(rf"(?s).{{1,{LONGEST}}}{BETWEEN_WORDS}|.+?{BETWEEN_WORDS}")
"""Cuts a text without changing its tokens. A piece longer than LONGEST is a single word."""
AFTER_WORD = re.compile(r"(?<=[^\W_])\W")
AT_ONCE = 128
"""The number of pieces that are encoded in one call."""
VERSION = 2
"""Part of the cache's key. Raise it when the same files get other tokens."""
Parts = Callable[[], tuple[list[str], list[str]]]
"""Makes the documents of the training text and of the held-out text."""


def tokens(
    parts: Parts,
    told: Sequence[object],
    vocabulary: int | None,
    tokenizer: str | None,
    findings: dict[str, Any] | None = None,
) -> tuple[Row, Row, dict[str, Any]]:
    """The training text, the held-out text, and what else `Tokens` wants to know of them.

    Args:
        parts: asked only where this text has not been encoded before.
        told: tells this text from all others.
        vocabulary: how many tokens to learn, if there is no tokenizer.
        tokenizer: a tokenizer.json.
        findings: what `parts` writes into this dict is cached with the tokens, as JSON, and restored from there.

    Raises:
        ConfigError: an option is wrong, or the package is missing.
        DataError: the cache cannot be written.
    """
    if vocabulary is not None and tokenizer is not None:
        raise ConfigError(
            f"dataset.vocabulary={vocabulary}: dataset.tokenizer={tokenizer} has one; leave one of them out"
        )
    if vocabulary is not None and vocabulary < LEAST:
        raise ConfigError(f"dataset.vocabulary={vocabulary}: must be {LEAST} or more; null: each byte is a token")
    try:
        given = [] if tokenizer is None else of_files([Path(tokenizer).expanduser()])
    except ConfigError as error:
        raise type(error)(f"{error}; name a tokenizer.json".replace("dataset.root", "dataset.tokenizer", 1)) from error

    def encode() -> Encoded:
        texts = parts()
        encoded = _interruptibly(lambda: _make(*texts, vocabulary, tokenizer))
        encoded.about["findings"] = findings or {}
        return encoded

    (train, test, documents), about, _ = cached(of_content(VERSION, *told, vocabulary, given), encode)
    stored = about.pop("findings")
    if findings is not None:
        findings.update(stored)
    for note in about.pop("notes"):
        notes[f"dataset.tokenizer={tokenizer}: {note}"] = None
    return Row(train), Row(test), about | {"documents": documents, "corrections": tuple(about["corrections"])}


def _interruptibly(work: Callable[[], Encoded]) -> Encoded:
    """Do the work in another thread: Python cannot handle Ctrl-C while the main thread is in a call to Rust."""
    outcome: Future[Encoded] = Future()

    def run() -> None:
        try:
            outcome.set_result(work())
        except BaseException as error:  # a panic in Rust is no Exception
            outcome.set_exception(error)

    threading.Thread(target=run, name="tokenizer", daemon=True).start()
    return outcome.result()


def _make(train: list[str], test: list[str], vocabulary: int | None, given: str | None) -> Encoded:
    tokenizer = _tokenizer(train, vocabulary, given)
    tokenizer.encode_special_tokens = True  # in a text, the name of a special token is ordinary text
    size = max(tokenizer.get_vocab_size(), max(tokenizer.get_vocab().values(), default=0) + 1)  # ids may have gaps
    corrections = ["tokenizer_ids"] if size > tokenizer.get_vocab_size() else []
    mark, remarks = _end_mark(tokenizer), []
    if mark != END:
        is_written = mark is not None and any(mark in text for text in (*train, *test))
        if is_written:
            train, test = (
                [each for text in part for each in text.split(mark) if each.strip()] for part in (train, test)
            )
        if not is_written and max(len(train), len(test)) < 2:
            mark = None  # there is nothing to separate
        elif mark is None:
            remarks.append(f"has no end mark such as {END} or </s>, so nothing separates the documents")
        else:
            remarks.append(f"each document ends with {mark}")
            corrections.append("document_marks")
    kind = np.uint16 if size <= 1 << 16 else np.uint32
    try:
        encoded, documents = _encode(tokenizer, train, kind, whole=given is not None, mark=mark)
        held_out, _ = _encode(tokenizer, test, kind, whole=given is not None, mark=mark)
    except Exception as error:
        if type(error) is not Exception:  # errors from Rust have no class of their own
            raise
        raise ConfigError(
            f"dataset.tokenizer={given}: cannot encode the text ({error}); add a token for unknown words to its "
            "vocabulary, or use dataset.vocabulary=4096 instead to learn tokens from the text"
        ) from error
    if (share := _unknown_share(tokenizer, held_out)) >= 0.01:
        remarks.append(
            f"{100 * share:.0f} % of the held-out tokens are its token for unknown text, so the loss will look too "
            "good; use dataset.vocabulary=4096 instead to learn tokens from the text"
        )
    per_token = sum(len(text.encode()) for text in test) / max(1, len(held_out))
    about = {"classes": size, "bytes_per_token": per_token, "corrections": corrections, "notes": remarks}
    return Encoded([encoded, held_out, documents], about, tokenizer.to_str(pretty=True).encode())


def _unknown_share(tokenizer: Tokenizer, ids: np.ndarray[Any, Any]) -> float:
    """The share of these tokens that stand for text which the tokenizer does not know."""
    unknown = tokenizer.token_to_id(getattr(tokenizer.model, "unk_token", None) or "<unk>")
    return 0.0 if unknown is None else int(np.count_nonzero(ids == unknown)) / max(1, len(ids))


def _end_mark(tokenizer: Tokenizer) -> str | None:
    """The tokenizer's token for the end of a document. Special tokens come first: `</s>` may also be HTML."""
    special = {token.content for token in tokenizer.get_added_tokens_decoder().values() if token.special}
    marks = (END, *sorted(OTHER_ENDS, key=lambda mark: mark not in special))
    return next((mark for mark in marks if tokenizer.token_to_id(mark) is not None), None)


def _tokenizer(train: list[str], vocabulary: int | None, given: str | None) -> Tokenizer:
    """Learn or load the tokenizer, and tell the user what they are waiting for."""
    try:
        from tokenizers import Tokenizer
    except ImportError as error:
        raise ConfigError(
            "dataset.vocabulary, dataset.tokenizer: need the package tokenizers; pip install 'distsgd[text]', or leave "
            "them out: then each byte is a token"
        ) from error
    amount = f"{sum(map(len, train)):,} characters of training text"
    if given is None:
        assert vocabulary is not None
        print(f"Learning {vocabulary:,} tokens from {amount}; the result is cached", file=sys.stderr, flush=True)
        return _learnt(train, vocabulary)
    try:
        tokenizer = Tokenizer.from_file(str(Path(given).expanduser()))
    except Exception as error:  # of any kind, from Rust
        raise ConfigError(f"dataset.tokenizer={given}: is no tokenizer.json ({error})") from error
    tokenizer.no_truncation()  # which many files bring along, for another use
    tokenizer.no_padding()
    print(f"Encoding {amount} with {given}; the result is cached", file=sys.stderr, flush=True)
    return tokenizer


def _learnt(texts: Sequence[str], vocabulary: int) -> Tokenizer:
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers, trainers

    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.decoder = decoders.ByteLevel()
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    pieces = [piece for text in texts for piece in PIECES.findall(text)]
    parts = [part for piece in pieces if len(piece) > LONGEST for part in _parts(piece)]
    tokenizer.train_from_iterator(
        [piece for piece in pieces if len(piece) <= LONGEST] + parts[:: len(parts) // MOST_PARTS + 1],
        trainers.BpeTrainer(
            vocab_size=vocabulary, special_tokens=[END], initial_alphabet=alphabet, show_progress=False
        ),
    )
    return tokenizer


def _parts(piece: str) -> list[str]:
    return [piece] if len(piece) <= LONGEST else [piece[at : at + PART] for at in range(0, len(piece), PART)]


def _pieces(text: str) -> Iterator[str]:
    """Cut a text for a tokenizer that was learnt here."""
    return (part for piece in PIECES.finditer(text) for part in _parts(piece[0]))


def _tested_pieces(text: str, tokenizer: Tokenizer) -> Iterator[str]:
    """Cut a text for any tokenizer, only at places where the text around the cut keeps its tokens."""

    def ids(start: int, stop: int) -> list[int]:
        return list(tokenizer.encode(text[start:stop], add_special_tokens=False).ids)

    def word_end(start: int) -> int:
        found = AFTER_WORD.search(text, start)
        return found.start() if found else len(text)

    if len(text) < LONGEST or "FixedLength" in repr(tokenizer.pre_tokenizer):  # which counts from the text's start
        yield text
        return
    begin = right = 0
    while (cut := word_end((left := word_end(right + 2 * LONGEST)) + 100)) < len(text):
        right = word_end(cut + 100)
        for resume in (cut, cut + 1):  # some tokenizers put a space before each text
            try:
                is_safe = ids(left, cut) + ids(resume, right) == ids(left, right)
            except Exception:  # the tokenizer knows a word, but not its halves
                is_safe = False
            if is_safe:
                yield text[begin:cut]
                begin = resume
                break
    yield text[begin:]


def _encode(
    tokenizer: Tokenizer, texts: Sequence[str], kind: type, *, whole: bool, mark: str | None = END
) -> tuple[np.ndarray[Any, Any], np.ndarray[Any, Any]]:
    """The tokens of these texts, and where each begins. Long texts are encoded in pieces, to save memory.

    Args:
        whole: give each text the tokens that it has as a whole, whatever the tokenizer's rules are.
        mark: the token after each text.
    """
    pieces = (
        (number, piece)
        for number, text in enumerate(texts)
        for piece in (_tested_pieces(text, tokenizer) if whole else _pieces(text))
    )
    found: list[np.ndarray[Any, Any]] = [np.empty(0, kind)]
    ends = np.zeros(len(texts), dtype=np.int64)
    while some := list(islice(pieces, AT_ONCE)):
        encoded = tokenizer.encode_batch_fast([piece for _, piece in some], add_special_tokens=False)
        for (number, _), each in zip(some, encoded, strict=True):
            found.append(np.array(each.ids, dtype=kind))
            ends[number] += len(each.ids)
    tokens, ends = np.concatenate(found), np.cumsum(ends)
    if mark is not None and (end := tokenizer.token_to_id(mark)) is not None:
        tokens, ends = np.insert(tokens, ends, end), ends + np.arange(1, len(texts) + 1)
    return tokens, np.concatenate([[0], ends])[:-1]
