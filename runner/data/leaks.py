"""Find held-out samples that are training samples too. Each check returns the problem as a sentence, or "".

Only exact copies are found. Public datasets have a few, such as 1.6 % of ImageNet's validation images (Vaze et al.
2022, arXiv:2110.06207), and data with little variety repeat by chance. Neither is a leak.
"""

import hashlib
import os
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from torch import Tensor

from distsgd.runner.problems.hashes import READERS, remembered

NATURAL, NATURAL_IN_TEXT = 0.05, 0.1  # the share of held-out samples that may be copies; texts have boilerplate
VARIED = 40  # so many different samples, or values in a column, are not drawn from a few
VARIED_COLUMNS = 4  # these allow millions of samples
PROBES = 2000  # held-out files or passages that are looked for
STRIDE, CHUNK = 8, 1 << 18  # tokens
Keys = np.ndarray[Any, np.dtype[np.uint64]]
"""A hash of each sample."""
Windows = Callable[[np.ndarray, int], np.ndarray]
"""Returns so many tokens from each of these positions, as (B, length) int64."""


def once(fingerprint: object, check: Callable[[], str]) -> str:
    """Return the result of a check. Only the first command with these data computes it."""
    return remembered(f"leaks {fingerprint}", [], check)


def _is_leak(found: int, size: float, chance: float, natural: float = NATURAL) -> bool:
    """Return whether `found` of `size` held-out samples are too many, if `chance` of them repeat anyway."""
    expected = size * (chance + min(natural, (1 - chance) / 2))
    return bool(found > expected + 3 * (size * chance * (1 - chance)) ** 0.5 + 2)


def of_keys(
    train: Keys,
    test: Keys,
    name: Callable[[int, int], str] | None = None,
    *,
    is_varied: bool | None = None,
    share: float = 1.0,
) -> str:
    """Compare samples by their hashes.

    Args:
        name: describes a held-out sample and its copy, given their places in `test` and `train`.
        is_varied: whether samples repeat only if somebody has copied them. Otherwise they may repeat as often as they
            do within the training set.
        share: the part of the training set that `train` covers.
    """
    known, counts = np.unique(train, return_counts=True)
    copies = np.flatnonzero(np.isin(test, known))
    is_varied = len(known) >= VARIED if is_varied is None else is_varied
    if not _is_leak(len(copies), share * len(test), 0.0 if is_varied else counts[counts > 1].sum() / len(train)):
        return ""
    example = f" ({name(int(copies[0]), int((train == test[copies[0]]).argmax()))})" if name else ""
    return f"{len(copies):,} of {len(test):,} test samples that were compared are also training samples{example}"


def key_of(content: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(content, digest_size=8).digest())


def of_batches(
    train: Iterable[tuple[Tensor, Tensor]], test: Iterable[tuple[Tensor, Tensor]], share: float = 1.0
) -> str:
    """Compare samples with their labels. The first training batch shows how varied they are."""
    batches = iter(train)
    samples, labels = next(batches)
    keys = _keys(samples, labels)
    different = samples[np.unique(keys, return_index=True)[1][:1000].tolist()]
    columns = different.detach().cpu().reshape(len(different), -1).float().sort(0).values
    is_varied = int(((columns.diff(dim=0) != 0).sum(0) >= VARIED).sum()) >= VARIED_COLUMNS
    keys = np.concatenate([keys, *(_keys(*each) for each in batches)])
    return of_keys(keys, np.concatenate([_keys(*each) for each in test]), is_varied=is_varied, share=share)


def _keys(samples: Tensor, labels: Tensor) -> Keys:
    rows = samples.detach().cpu().reshape(len(samples), -1)
    weights = _weights(rows.shape[1])
    blocks = (block.float().numpy().view(np.uint32) for block in rows.split(max(1, CHUNK // len(weights))))
    bits = labels.detach().cpu().reshape(len(labels), -1).double().numpy().view(np.uint64)
    keys: Keys = np.concatenate([block @ weights for block in blocks]) + bits.sum(1)
    return keys


def _weights(count: int) -> Keys:
    return np.random.default_rng(0).integers(1 << 64, size=count, dtype=np.uint64)


def of_paths(train: Sequence[str], test: Sequence[str]) -> str:
    """Compare files. A training file is read only if it has the size of one of the held-out files that are compared."""
    probes = [test[at] for at in _some(len(test))]
    sizes = {*map(os.path.getsize, probes)}

    def key(path: str) -> int:
        is_suspect = os.path.getsize(path) in sizes  # noqa: PTH202 - a Path for each of a million images takes seconds
        return key_of(Path(path).read_bytes() if is_suspect else os.fsencode(path))

    def keys(paths: Sequence[str]) -> Keys:
        parts = (paths[at : at + 64] for at in range(0, len(paths), 64))
        with ThreadPoolExecutor(READERS) as pool:
            return np.concatenate([*pool.map(lambda part: np.fromiter(map(key, part), np.uint64), parts)])

    return of_keys(keys(train), keys(probes), lambda held, trained: f"{probes[held]} is the same as {train[trained]}")


def _some(size: int) -> list[int]:
    """Return up to PROBES numbers below `size`, the same ones each time."""
    return sorted(np.random.default_rng(0).choice(size, min(size, PROBES), replace=False).tolist())


def of_texts(train: Windows, train_size: int, test: Windows, test_size: int, width: int) -> str:
    """Look for passages of the held-out text anywhere in the training text, which is read once.

    Every language repeats itself, so they may be found as often as the training text's own passages are.
    A passage counts as found if `width` of its tokens are, which must be a multiple of STRIDE.
    """
    length, weights = width + STRIDE - 1, _weights(width)

    def hashes(tokens: np.ndarray, step: int) -> Keys:
        keys: Keys = sliding_window_view(tokens.view(np.uint64), width, -1)[..., ::step, :] @ weights
        return keys

    if min(train_size, test_size) < length:
        return ""
    # Wherever a passage lies, one of its STRIDE windows begins at a multiple of STRIDE. So only those are read.
    own, held = (
        hashes(windows(length * np.array(_some(size // length)), length), 1)
        for windows, size in ((train, train_size), (test, test_size))
    )
    wanted = np.unique(np.concatenate([own, held]))
    may_be_wanted = np.zeros(1 << 20, dtype=bool)
    may_be_wanted[wanted >> 44] = True

    def count(starts: np.ndarray) -> np.ndarray:
        counts = np.zeros(len(wanted), dtype=np.int64)
        for start in starts:
            keys = hashes(train(np.array([start]), min(CHUNK + width - 1, train_size - start))[0], STRIDE)
            keys = keys[may_be_wanted[keys >> 44]]
            places = np.searchsorted(wanted, keys) % len(wanted)
            np.add.at(counts, places[wanted[places] == keys], 1)
        return counts

    with ThreadPoolExecutor(READERS) as pool:
        counts = np.sum([*pool.map(count, np.array_split(range(0, train_size - width + 1, CHUNK), READERS))], 0)
    in_own, in_held = (counts[np.searchsorted(wanted, keys)].sum(1) for keys in (own, held))
    found = int((in_held > 0).sum())
    if not _is_leak(found, len(held), float((in_own > 1).mean()), NATURAL_IN_TEXT):
        return ""
    return f"{found:,} of {len(held):,} passages of the held-out text that were compared are also in the training text"
