"""Turn the arrays, tensors and pandas tables that a user gives `InMemory` into tensors, or refuse them."""

from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.errors import ConfigError, require

COLOURS = (1, 3, 4)  # the channels of grey, RGB and RGBA images
PARTS = ("training", "test")


class Arrays(NamedTuple):
    train: tuple[Tensor, Tensor]  # samples (N, C, H, W), and int64 labels (N,) or float64 targets (N,) or (N, K)
    test: tuple[Tensor, Tensor]
    is_table: bool  # its rows have become (F, 1, 1)
    class_names: list[str]  # if the labels were texts
    was_transposed: bool


def converted(train: Any, test: Any, classes: int, channels_last: bool | None) -> Arrays:
    """Convert two pairs of samples and labels."""
    for part, pair in zip(PARTS, (train, test), strict=True):
        is_pair = isinstance(pair, tuple | list) and len(pair) == 2
        require(is_pair, "dataset", ..., f"the {part} set is a {type(pair).__name__}", "pass a pair (samples, labels)")
        _check_pairing(pair[0], pair[1], part)
    samples = [_samples(train[0], "training"), _samples(_in_order_of(train[0], test[0]), "test")]
    given = [_labels(train[1], "training"), _labels(test[1], "test")]
    names: list[str] = []
    if _are_targets(given[0], classes):
        shapes = [(len(each), *given[0].shape[1:]) for each in samples]
        labels = [*map(_targets, given, shapes, PARTS)]
    else:
        labels, names = _numbered([*map(_without_one_hot, given)], classes)
        for part, each, numbers in zip(PARTS, samples, labels, strict=True):
            _check_labels(numbers, len(each), classes, part)
    is_table = samples[0].dim() == 2
    samples = [each[:, :, None, None] if each.dim() == 2 else each for each in samples]
    if is_last := not is_table and (_has_channels_last(samples[0]) if channels_last is None else channels_last):
        samples = [each.permute(0, 3, 1, 2).contiguous() for each in samples]
    return Arrays((samples[0], labels[0]), (samples[1], labels[1]), is_table, names, is_last)


def numbered_clients(train: Any, test: Any, sizes: tuple[int, int]) -> tuple[Tensor, Tensor | None]:
    """Number the clients of the training samples in the order of their names. Any other client gets -1."""
    given = [np.asarray(each) for each in ([train] if test is None else [train, test])]
    for part, names, size in zip(PARTS, given, sizes, strict=False):
        if names.shape != (size,):
            raise _refusal(f"the {part} clients have the shape {names.shape}", f"name one for each of {size} samples")
    known, numbers = np.unique(given[0], return_inverse=True)
    if test is None:
        return torch.from_numpy(numbers), None
    places = np.searchsorted(known, given[1]) % len(known)
    return torch.from_numpy(numbers), torch.from_numpy(np.where(known[places] == given[1], places, -1))


def _refusal(problem: str, remedy: str = "") -> ConfigError:
    return ConfigError("dataset", ..., problem, remedy)


def _is_pandas(given: object) -> bool:
    return hasattr(given, "iloc")


def _check_pairing(rows: Any, labels: Any, part: str) -> None:
    """Rows and labels are paired by position. Refuse pandas objects whose indexes say otherwise."""
    if not (_is_pandas(rows) and _is_pandas(labels)):
        return
    if not rows.index.equals(labels.index) and rows.index.sort_values().equals(labels.index.sort_values()):
        remedy = "pass labels.loc[rows.index] to pair them by index, or labels.to_numpy() to pair them by position"
        raise _refusal(f"the {part} rows and their labels have the same index in different orders", remedy)
    for name, column in labels.items() if labels.ndim == 2 else [(labels.name, labels)]:
        if rows.ndim == 2 and name in rows.columns and np.array_equal(rows[name], column):
            raise _refusal(f"the {part} rows contain the labels, as the column {name}", "drop it from the rows")


def _in_order_of(train: Any, test: Any) -> Any:
    """Give a test table the order of the training table's columns."""
    if not (hasattr(train, "columns") and _is_pandas(test) and test.ndim == 2) or test.columns.equals(train.columns):
        return test
    if odd := [*train.columns.symmetric_difference(test.columns, sort=False)]:
        remedy = "give both the same columns, for example by encoding the table before you split it"
        raise _refusal(f"only one of the training and the test table has the column {odd[0]}", remedy)
    return test[train.columns]


def _samples(given: Any, part: str) -> Tensor:
    if _is_pandas(given):
        given = _values(given.to_frame() if given.ndim == 1 else given, part)
    try:
        samples = _tensor(given)
    except (TypeError, ValueError, RuntimeError) as error:
        problem = f"the {part} samples are not an array of numbers ({str(error).partition('. ')[0]})"
        raise _refusal(problem, "give all samples one shape, and encode texts as numbers") from error
    if samples.dim() not in (2, 4):
        problem = (
            f"{part} images have the shape {tuple(samples.shape)}, and must have (N, C, H, W), or (N, F) for a table"
        )
        raise _refusal(problem, "pass images[:, None] to give them one channel" if samples.dim() == 3 else "")
    return samples


def _tensor(given: Any) -> Tensor:
    if isinstance(given, list | tuple) and given and hasattr(given[0], "shape"):
        given = np.stack(given)
    if isinstance(given, np.ndarray) and (min(given.strides, default=0) < 0 or not given.flags.writeable):
        given = given.copy()  # torch can share neither
    return torch.as_tensor(given)


def _values(table: Any, part: str) -> np.ndarray:
    for name, column in table.items():
        if column.dtype.kind not in "biuf":
            remedy = "drop it, or turn it into numbers, for example with pandas.get_dummies"
            raise _refusal(f"the column {name} of the {part} table holds {column.dtype}, not numbers", remedy)
        if (missing := column.isna()).any():
            problem = f"the column {name} of the {part} table is NaN in the row with the index {missing.idxmax()}"
            raise _refusal(problem, "fill in the value with fillna, or drop the row with dropna")
    is_whole = all(each.kind in "biu" for each in table.dtypes)
    return np.array(table.to_numpy(np.int64 if is_whole else np.float64), order="C")


def _labels(given: Any, part: str) -> np.ndarray:
    """Return a number, a text or a row of numbers for each sample."""
    if isinstance(given, Tensor):
        given = given.detach().cpu().double() if given.is_floating_point() else given.cpu()
    labels = np.asarray(given, dtype=object if isinstance(given, list) else None)
    if labels.dtype == object:
        is_missing = given.isna().to_numpy() if _is_pandas(given) else (labels != labels) | np.equal(labels, None)
        labels = np.where(is_missing, np.nan, 0) if is_missing.any() else np.array(labels.tolist())
    if labels.dtype.kind == "f" and np.isnan(labels).any():
        place = np.argwhere(np.isnan(labels))[0, 0]
        raise _refusal(f"the label of {part} sample {place} (counted from 0) is NaN or missing", "drop the sample")
    return labels[:, 0] if labels.ndim == 2 and labels.shape[1] == 1 else labels


def _is_one_hot(labels: np.ndarray) -> bool:
    return bool(labels.ndim == 2 and np.isin(labels, (0, 1)).all() and (labels.sum(1) == 1).all())


def _without_one_hot(labels: np.ndarray) -> np.ndarray:
    return np.asarray(labels.argmax(1)) if _is_one_hot(labels) else labels


def _are_targets(labels: np.ndarray, classes: int) -> bool:
    """Return whether each sample has one number for each output of the model, instead of a class."""
    return labels.dtype.kind in "biuf" and (labels.shape[1:] or (1,)) == (classes,) and not _is_one_hot(labels)


def _targets(given: np.ndarray, shape: tuple[int, ...], part: str) -> Tensor:
    problem = f"{part} targets are {given.shape} {given.dtype}, and must be {shape} numbers"
    require(given.shape == shape and given.dtype.kind in "biuf", "dataset", ..., problem)
    require(np.isfinite(given).all(), "dataset", ..., f"a {part} target is infinite", "drop the sample")
    return torch.from_numpy(given.astype(np.float64, order="C"))


def _numbered(parts: list[np.ndarray], classes: int) -> tuple[list[Tensor], list[str]]:
    """Return the labels as numbers. Texts are numbered in alphabetical order, and are returned too."""
    if parts[0].dtype.kind in "US":
        names = np.unique(parts[0])
        if unknown := sorted({*parts[1].ravel().tolist()} - {*names.tolist()}):
            raise _refusal(f"no training sample has the test label {unknown[0]!r}", "correct it, or drop its samples")
        if len(names) > classes:
            problem = f"the labels have {len(names)} values, such as {names[:6].tolist()}, but classes={classes}"
            raise _refusal(problem, f"correct them, or pass classes={len(names)}")
        return [torch.as_tensor(np.searchsorted(names, each)) for each in parts], names.astype(str).tolist()
    for part, labels in zip(PARTS, parts, strict=True):
        if labels.dtype.kind not in "biu" and (labels.dtype.kind != "f" or (labels != labels.round()).any()):
            problem = f"{part} labels are {labels.shape} {labels.dtype}, and must be whole numbers or texts"
            outputs = labels.shape[-1] if labels.ndim > 1 else 1
            raise _refusal(problem, f"give each sample one class, or for a regression pass classes={outputs}")
    return [torch.from_numpy(each.astype(np.int64)) for each in parts], []


def _check_labels(labels: Tensor, count: int, classes: int, part: str) -> None:
    if labels.shape != (count,):
        problem = f"{part} labels are {tuple(labels.shape)} int64, and must be ({count},) int64, one for each image"
        raise _refusal(problem)
    check_range(labels, classes, part)


def check_range(labels: Tensor, classes: int, part: str) -> None:
    """Refuse labels that are not the number of a class."""
    low, high = map(int, labels.aminmax()) if labels.numel() else (0, 0)
    if low < 0 or high >= classes:
        problem = f"{part} labels lie between {low} and {high}, and must lie between 0 and {classes - 1}"
        remedy = "subtract 1 from them" if (low, high) == (1, classes) else "number the classes from 0, and count them"
        raise _refusal(f"{problem} for classes={classes}", remedy)


def _has_channels_last(images: Tensor) -> bool:
    """Tell (N, H, W, C) from (N, C, H, W). Refuse a shape that could be either, as of 9 signals (9, 128, 1)."""
    _, first, middle, last = images.shape
    if first in COLOURS or last >= min(first, middle) or not (last in COLOURS or first == middle):
        return False
    if last == 3 or (last in COLOURS and (first == middle or images.dtype == torch.uint8)):
        return True
    problem = (
        f"images of the shape {tuple(images.shape)} may have their channels last (N, H, W, C) or first (N, C, H, W)"
    )
    raise _refusal(problem, "pass channels_last=True or channels_last=False to InMemory")
