"""Text that others have turned into tokens: files of numbers, as nanoGPT and llm.c make them, mapped into memory."""

from __future__ import annotations

import mmap
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from distsgd.runner.data.files import notes
from distsgd.runner.data.text_files import Split, split
from distsgd.runner.data.tokens import Numbers, Row
from distsgd.runner.errors import ConfigError, DataError

GPT2 = 50_257
"""Tokens that GPT-2's tokenizer knows."""
HEADER = 256
"""int32 before the tokens, in the files of llm.c and of those who follow it."""
KINDS = {20240520: "<u2", 20240801: "<u4"}
"""What the first of those says the tokens are."""
WIDTHS = {8: "u1", 16: "<u2", 32: "<i4", 64: "<i8"}
"""The type of the tokens in a file without a header, by their bits."""
FEW = 16
"""Times 65,536 tokens: more than any tokenizer knows."""
MOST_EVALUATED = 10_485_760
"""Tokens, unless `test_samples` asks for more: as many as those look at who race to train GPT-2."""


class Mapped(NamedTuple):
    """The training tokens, the held-out tokens, the size of the vocabulary, and the corrections that apply."""

    train: Row
    test: Row | None
    classes: int
    corrections: list[str]


def read(paths: Sequence[Path], vocabulary: int | None) -> tuple[Row, Row | None, int]:
    """The training tokens, the held-out tokens and the size of the vocabulary, with files split by their names."""
    return of_split(split([*paths]), vocabulary)[:3]


def of_split(files: Split, vocabulary: int | None, bits: int | None = None) -> Mapped:
    """Maps the training files and the held-out files into memory.

    Args:
        vocabulary: its size; None for GPT-2's, or for 256 with `bits=8`.
        bits: of a token in files without a header; None: detect them.

    Raises:
        ConfigError: a token is outside the vocabulary, or the width of the tokens is unclear.
        DataError: a file does not hold tokens.
    """
    if bits is not None and bits not in WIDTHS:
        raise ConfigError(f"dataset.token_bits={bits}: must be 8, 16, 32 or 64, or null to detect it")
    classes, corrections = vocabulary or (256 if bits == 8 else GPT2), set[str]()

    def row(paths: list[Path]) -> Row:
        tokens = Row(*(_mapped(path, bits, classes, corrections) for path in paths))
        some, where = tokens.some(), paths[0] if len(paths) == 1 else paths[0].parent
        if (least := int(some.min(initial=0))) < 0:
            raise DataError(
                f"dataset.root: there is a negative token, {least}, in {where}. Remove padding and masked labels; if "
                "the ids overflowed, save them again as uint16 or uint32"
            )
        if (largest := int(some.max(initial=0))) >= classes:
            raise ConfigError(
                f"dataset.vocabulary={vocabulary or 'null'}: there is a token {largest} in {where}; set the size of "
                f"the tokenizer's vocabulary, {largest + 1} or more. If the tokens do not have "
                f"{8 * tokens.parts[0].itemsize} bits, set dataset.token_bits to 8, 16, 32 or 64"
            )
        return tokens

    return Mapped(row(files.train), row(files.held_out) if files.held_out else None, classes, [*corrections])


def _mapped(path: Path, bits: int | None, classes: int, corrections: set[str]) -> Numbers:
    """The tokens of a file, which are read only when they are used. Adds to `corrections`."""
    size = path.stat().st_size
    if size == 0:
        return np.empty(0, dtype=np.uint16)
    try:
        with path.open("rb") as file:
            mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except OSError as error:
        raise DataError(f"dataset.root: {path} cannot be read ({error.strerror})") from error
    # A sample is a page or two, anywhere. Reading ahead, as is usual, would read thirty times as much from the disk.
    mapped.madvise(mmap.MADV_RANDOM)
    if mapped[:6] == b"\x93NUMPY":
        if path.suffix != ".npy":
            corrections.add("token_width")
        return _array(path)
    if size >= 4 * HEADER and (header := np.frombuffer(mapped, dtype="<i4", count=3).tolist())[0] in KINDS:
        kind = np.dtype(KINDS[header[0]])
        if (count := (size - 4 * HEADER) // kind.itemsize) != header[2]:
            raise DataError(f"dataset.root: {path} is cut short: it has {count} tokens, and should have {header[2]}")
        return np.frombuffer(mapped, dtype=kind, count=count, offset=4 * HEADER)
    data = np.frombuffer(mapped, dtype=np.uint8)
    if bits is None:
        bits = _width(data, path, classes)
        notes[f"token files without a header are read as {bits}-bit numbers (dataset.token_bits sets it)"] = None
        if bits in (8, 64) or (bits == 32 and not data[: 1 << 13].any()):
            corrections.add("token_width")
    if size % (bits // 8):
        raise DataError(
            f"dataset.root: {path} has {'an odd' if size % 2 else 'the wrong'} number of bytes ({size}) for {bits}-bit "
            "tokens; if it is cut short, copy it again, or else set dataset.token_bits to 8, 16, 32 or 64"
        )
    return data.view(WIDTHS[bits])


def _width(data: Numbers, path: Path, classes: int) -> int:
    """The bits of a token, judged by 128 kB from all over the file: read too wide, tokens are impossibly large."""
    if other := re.match(rb"(PK\x03\x04.\0|\x80[\x04\x05]\x95.{4}\0{4})|version https://git-lfs", bytes(data[:32])):
        what = "an archive or a pickle; save the tokens with numpy.save" if other[1] else "a pointer; run git lfs pull"
        raise DataError(f"dataset.root: {path} is {what}")
    some = Row(data[: len(data) // 8 * 8].view("<i8")).some(1 << 14)
    if not some.any():
        return 16

    def below(bits: int, limit: int) -> bool:
        return bool(-limit < some.view(WIDTHS[bits]).min() and some.view(WIDTHS[bits]).max() < limit)

    # Pairs of 16-bit tokens below FEW are small numbers too, but their low halves never reach 256.
    if below(32, 1 << 16) or (below(32, FEW << 16) and some.view("<u2").max() >= 256):
        return 64 if below(64, FEW << 16) else 32
    if not _are_bytes(some.view(np.uint8)):
        return 16
    if classes > 256:
        raise ConfigError(
            f"dataset.token_bits=null: {path} seems to hold 8-bit tokens, but could hold 16-bit ones; set "
            "dataset.token_bits=8 or dataset.token_bits=16"
        )
    return 8


def _are_bytes(data: Numbers) -> bool:
    """Whether bytes look like tokens of their own: UTF-8 text, or distributed alike in even and odd places.

    The low bytes of 16-bit tokens are spread widely, and their high bytes are mostly small.
    """
    pairs = data.reshape(-1, 2)
    pairs = pairs[pairs[:, 0] != pairs[:, 1]]  # padding tells nothing
    if len(pairs) < 32:
        return False
    even, odd = (np.bincount(column, minlength=256) / len(pairs) for column in pairs.T)
    unprintable = re.findall("[\0-\x08\x0e-\x1f\ufffd]", data.tobytes().decode(errors="replace"))
    is_text = len(unprintable) < len(pairs) / 100 and len(np.unique(pairs)) > 2
    return is_text or bool(2 * abs(even - odd).sum() < abs((even + odd) / 2 - 1 / 256).sum())


def _array(path: Path) -> np.ndarray[tuple[int], np.dtype[Any]]:
    """The tokens of a file of NumPy's."""
    try:
        tokens: np.ndarray[Any, Any] = np.load(path, mmap_mode="r")
    except (ValueError, EOFError) as error:
        raise DataError(f"dataset.root: {path} cannot be read ({error})") from error
    if tokens.ndim != 1 or tokens.dtype.kind not in "iu":
        raise DataError(f"dataset.root: {path} has {tokens.dtype} {tokens.shape}; tokens are one row of whole numbers")
    return tokens
