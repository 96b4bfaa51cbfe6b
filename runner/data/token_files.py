"""Map files of ready-made tokens into memory, such as those of nanoGPT and llm.c."""

import mmap
import re
from pathlib import Path

import numpy as np

from distsgd.runner.data.files import bad_file, note
from distsgd.runner.data.text_files import Split
from distsgd.runner.data.tokens import Numbers, Row
from distsgd.runner.errors import ConfigError

GPT2 = 50_257  # the size of GPT-2's vocabulary
HEADER = 256  # llm.c's files start with this many int32
KINDS = {20240520: "<u2", 20240801: "<u4"}  # the first number of the header -> the dtype of the tokens
WIDTHS = {8: "u1", 16: "<u2", 32: "<i4", 64: "<i8"}  # bits -> the dtype of the tokens in a file without a header
MAX_TOKEN = 1 << 20  # larger than any tokenizer's vocabulary
MOST_EVALUATED = 10_485_760  # tokens, as in the GPT-2 speedruns; `test_samples` can ask for more
SET_BITS = "set dataset.token_bits to 8, 16, 32 or 64"


def map_files(files: Split, vocabulary: int | None, bits: int | None = None) -> tuple[Row, Row | None, int, set[str]]:
    """Return the training tokens, the held-out tokens, the vocabulary size and the corrections that apply."""
    if bits is not None and bits not in WIDTHS:
        raise ConfigError("dataset.token_bits", bits, "must be 8, 16, 32 or 64, or null to detect it")
    classes, corrections = vocabulary or (256 if bits == 8 else GPT2), set[str]()

    def row(paths: list[Path]) -> Row:
        tokens = Row(*(_mapped(path, bits, classes, corrections) for path in paths))
        some, where = tokens.some(), paths[0] if len(paths) == 1 else paths[0].parent
        if (least := int(some.min(initial=0))) < 0:
            remedy = "remove padding and masked labels. If the ids overflowed, save them again as uint16 or uint32"
            raise bad_file(where, f"contains a negative token, {least}", remedy)
        if (largest := int(some.max(initial=0))) >= classes:
            problem = f"{where} contains the token {largest}, so the vocabulary size must be {largest + 1} or more"
            remedy = f"use your tokenizer's size. If the tokens are not {8 * tokens.parts[0].itemsize}-bit, {SET_BITS}"
            raise ConfigError("dataset.vocabulary", vocabulary, problem, remedy)
        return tokens

    return row(files.train), row(files.held_out) if files.held_out else None, classes, corrections


def _mapped(path: Path, bits: int | None, classes: int, corrections: set[str]) -> Numbers:
    """Map the tokens of a file without reading them, and add to `corrections`."""
    size = path.stat().st_size
    if size == 0:
        return np.empty(0, dtype=np.uint16)
    try:
        with path.open("rb") as file:
            mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except OSError as error:
        raise bad_file(path, f"cannot be read ({error.strerror})") from error
    # A sample is one or two pages at a random place. The kernel's read-ahead would read 30 times as much.
    mapped.madvise(mmap.MADV_RANDOM)
    if mapped[:6] == b"\x93NUMPY":
        if path.suffix != ".npy":
            corrections.add("token_width")
        return _array(path)
    if size >= 4 * HEADER and (header := np.frombuffer(mapped, dtype="<i4", count=3).tolist())[0] in KINDS:
        kind = np.dtype(KINDS[header[0]])
        if (count := (size - 4 * HEADER) // kind.itemsize) != header[2]:
            raise bad_file(path, f"is truncated: it has {count} tokens, and should have {header[2]}")
        return np.frombuffer(mapped, dtype=kind, count=count, offset=4 * HEADER)
    data = np.frombuffer(mapped, dtype=np.uint8)
    if bits is None:
        bits = _width(data, path, classes)
        note(f"token files without a header are read as {bits}-bit numbers (dataset.token_bits changes this)")
        if bits in (8, 64) or (bits == 32 and not data[: 1 << 13].any()):
            corrections.add("token_width")
    if size % (bits // 8):
        problem = f"has {size} bytes, which is not a whole number of {bits}-bit tokens"
        raise bad_file(path, problem, f"copy it again if it is truncated, or else {SET_BITS}")
    return data.view(WIDTHS[bits])


def _width(data: Numbers, path: Path, classes: int) -> int:
    """Guess the bits per token from 128 kB across the file. Too wide a guess gives impossibly large tokens."""
    if other := re.match(rb"(PK\x03\x04.\0|\x80[\x04\x05]\x95.{4}\0{4})|version https://git-lfs", bytes(data[:32])):
        kind = "an archive or a pickle" if other[1] else "a Git LFS pointer"
        raise bad_file(path, f"is {kind}", "save the tokens with numpy.save" if other[1] else "run git lfs pull")
    some = Row(data[: len(data) // 8 * 8].view("<i8")).some(1 << 14)
    if not some.any():
        return 16

    def below(bits: int, limit: int) -> bool:
        return bool(-limit < some.view(WIDTHS[bits]).min() and some.view(WIDTHS[bits]).max() < limit)

    # Pairs of 16-bit tokens below 16 are small numbers too, but their low halves never reach 256.
    if below(32, 1 << 16) or (below(32, MAX_TOKEN) and some.view("<u2").max() >= 256):
        return 64 if below(64, MAX_TOKEN) else 32
    if not _are_bytes(some.view(np.uint8)):
        return 16
    if classes > 256:
        problem = f"{path} seems to hold 8-bit tokens, but could hold 16-bit ones"
        raise ConfigError("dataset.token_bits", None, problem, "set dataset.token_bits=8 or dataset.token_bits=16")
    return 8


def _are_bytes(data: Numbers) -> bool:
    """Return whether each byte looks like a token: the data are UTF-8, or even and odd bytes are distributed alike.

    The low bytes of 16-bit tokens are spread widely, and their high bytes are mostly small.
    """
    pairs = data.reshape(-1, 2)
    pairs = pairs[pairs[:, 0] != pairs[:, 1]]  # skip padding
    if len(pairs) < 32:
        return False
    even, odd = (np.bincount(column, minlength=256) / len(pairs) for column in pairs.T)
    unprintable = re.findall("[\0-\x08\x0e-\x1f\ufffd]", data.tobytes().decode(errors="replace"))
    is_text = len(unprintable) < len(pairs) / 100 and len(np.unique(pairs)) > 2
    return is_text or bool(2 * abs(even - odd).sum() < abs((even + odd) / 2 - 1 / 256).sum())


def _array(path: Path) -> Numbers:
    """Map the tokens of a .npy file."""
    try:
        tokens: Numbers = np.load(path, mmap_mode="r")
    except (ValueError, EOFError) as error:
        raise bad_file(path, f"cannot be read ({error})") from error
    if tokens.ndim != 1 or tokens.dtype.kind not in "iu":
        raise bad_file(path, f"holds {tokens.dtype} {tokens.shape}", "save the tokens as a 1-D array of integers")
    return tokens
