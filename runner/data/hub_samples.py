"""Choose the splits and columns of a dataset of Hugging Face's `datasets`, and make its training and test set."""

import re
import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import datasets
import numpy as np
import torch

from distsgd.core.conf.build import nearest
from distsgd.runner.data.fingerprint import of_arrays, of_content
from distsgd.runner.data.hub_columns import Split
from distsgd.runner.data.hub_settings import Columns, Part, Source, Splits
from distsgd.runner.data.hub_splits import opened
from distsgd.runner.data.scaling import scale_of
from distsgd.runner.data.splits import as_classes
from distsgd.runner.data.token_cache import Encoded
from distsgd.runner.errors import ConfigError, require

TEST_SPLITS = ("test", "validation", "valid", "val", "dev")  # in order of preference
LABELS = ("label", "labels", "target", "class")
INDEX = re.compile(
    r"id|idx|index|unnamed: \d+|__index_level_\d+__", re.IGNORECASE
)  # in a sorted file, it tells the label
MANY = 10_000  # images that take long enough to say so


def encoded(source: Source, columns: Columns, wanted: Splits) -> Encoded:
    """Return the arrays of both parts, and what `InMemory` and the user need to know about them."""
    with opened(source) as found:
        splits = {name: Split.of(source, name, each) for name, each in found.items()}
        first = _training_split(splits, wanted.train)
        columns = _chosen(first, columns)
        second = _test_split(splits, first, columns, wanted.test)
        used = [first] if second is None else [first, second]
        labels, classes, names = _labels(used, columns)
        clients = _clients(used, columns.client)
        parts = [*map(Part, _samples(used, columns), labels, clients)]
        has_images = first.holds_images(columns.inputs[0])
    train, test = _with_held_out(parts[0], wanted.held_out) if second is None else parts
    arrays = [*train, *test]
    about = {
        "classes": classes,
        "class_names": names,
        "pixels": _statistics(train.samples) if has_images else {},
        "fingerprint": of_content([[each.shape, str(each.dtype)] for each in arrays], of_arrays(arrays), classes),
        "told": _told(used, columns, classes, train, test),
    }
    return Encoded(arrays, about, b"")


def _one_of(key: str, name: str, known: Collection[str], kind: str) -> str:
    require(name in known, key, name, f"is no {kind}", nearest(name, known))
    return name


def _training_split(splits: Mapping[str, Split], name: str | None) -> Split:
    name = name or (next(iter(splits)) if len(splits) == 1 else "train")
    return splits[_one_of("dataset.train_split", name, splits, "split of these data")]


def _test_split(splits: Mapping[str, Split], train: Split, columns: Columns, name: str | None) -> Split | None:
    def has_labels(split: Split) -> bool:
        """The hub hides the labels of a benchmark's test split as -1."""
        if columns.label not in split.features:
            return False
        own, trained = ({*each.table[columns.label].unique().to_pylist()} for each in (split, train))
        return not own <= {None, -1} - trained

    if name is None:
        usual = (splits[each] for each in TEST_SPLITS if each in splits and each != train.name)
        return next(filter(has_labels, usual), None)
    split = splits[_one_of("dataset.test_split", name, splits, "split of these data")]
    require(split is not train, "dataset.test_split", name, "is the training split", "leave it out to hold out a part")
    require(has_labels(split), "dataset.test_split", name, "has no labels", "choose another, or leave it out")
    return split


def _chosen(split: Split, given: Columns) -> Columns:
    """Check the columns that the user has named, and fill in the others."""
    known = [*split.features]
    if not split.table.num_rows:
        raise split.source.refusal(f"has no rows in the split {split.name}")
    if len(known) == 1:
        remedy = (
            "begin with the columns' names. Set \"dataset.separator=';'\" for semicolons, or rename to .tsv for tabs"
        )
        if split.holds_images(known[0]):
            remedy = "put the images of each class into a folder, all at the same depth"
        raise split.source.refusal(f"has only the column {known[0][:60]!r}", remedy)
    named: dict[str, Sequence[str | None]] = {"inputs": given.inputs, "ignore": given.ignored}
    named |= {"label": [given.label], "client": [given.client]}
    for key, names in named.items():
        for name in filter(None, names):
            _one_of(f"dataset.{key}", name, known, f"column of {split.source}")
    label = given.label or _label(split, [each for each in known if each not in (given.client, *given.inputs)])
    require(label not in given.inputs, "dataset.inputs", given.inputs, "includes the label", "take that out")
    free = [each for each in known if each not in (label, given.client, *given.ignored)]
    inputs = given.inputs or [*filter(split.holds_images, free)] or [each for each in free if not INDEX.fullmatch(each)]
    has_images = any(map(split.holds_images, inputs))
    is_clear = len(inputs) == 1 if has_images else bool(inputs)
    problem = "must be one column of images, or columns of numbers"
    require(is_clear, "dataset.inputs", given.inputs or None, problem, nearest("", known))
    require(has_images or given.size is None, "dataset.size", given.size, "is for images", "leave it out")
    return given._replace(inputs=inputs, label=label)


def _label(split: Split, columns: list[str]) -> str:
    by_name = [each for each in columns if each.lower() in LABELS]
    found = by_name or [each for each in columns if isinstance(split.features[each], datasets.ClassLabel)]
    problem = f"must name the column of {split.source} that is to be predicted"
    require(len(found) == 1, "dataset.label", None, problem, nearest("", columns))
    return found[0]


def _samples(splits: list[Split], columns: Columns) -> list[np.ndarray]:
    first, column = splits[0], columns.inputs[0]
    for name in columns.inputs:
        _one_of("dataset.inputs", name, splits[-1].features, f"column of the split {splits[-1].name}")
    if not first.holds_images(column):
        parts = [each.rows(columns.inputs) for each in splits]
        parts = [each.astype(np.result_type(*parts), copy=False) for each in parts]
    else:
        if (count := sum(each.table.num_rows for each in splits)) >= MANY:
            print(f"Decoding the {count:,} images of {first.source}; they are cached", file=sys.stderr, flush=True)
        parts = [each.images(column, columns.size) for each in splits]
        channels = max(each.shape[1] for each in parts)
        parts = [each if each.shape[1] == channels else each.repeat(channels, 1) for each in parts]
    if parts[0].shape[1:] != parts[-1].shape[1:]:
        problem = f"has samples of the shape {parts[0].shape[1:]} for training, and {parts[-1].shape[1:]} for testing"
        raise first.source.refusal(problem, "give them one shape, for images with dataset.size")
    return parts


def _labels(splits: list[Split], columns: Columns) -> tuple[list[np.ndarray], int, list[str]]:
    """Return each split's labels, the number of the model's outputs, and the names of the classes."""
    column = str(columns.label)
    if columns.regression:
        targets = [each.numbers(column).astype(np.float64) for each in splits]
        return targets, targets[0][0].size, []
    parts, feature = [each.names(column) for each in splits], splits[0].features[column]
    if isinstance(feature, datasets.ClassLabel):
        problem = "numbers its classes differently in the two splits"
        require(splits[-1].features[column] == feature, "dataset.label", column, problem, "cast it to one ClassLabel")
        for split, labels in zip(splits, parts, strict=True):
            problem = f"is missing in row {labels.argmin() + 1:,} of the split {split.name}"
            require(labels.min() >= 0, "dataset.label", column, problem, "drop the samples that have no label")
        return parts, feature.num_classes, feature.names
    names = np.unique(parts[0])
    remedy = "for a regression, set dataset.regression=true and problem.loss=torch.nn:MSELoss"
    require(names.dtype.kind != "f", "dataset.label", column, "has fractions, which are no classes", remedy)
    require(len(names) > 1, "dataset.label", column, "has only one class", "name another column")
    _check_spelling(column, [*map(str, names)])
    if unknown := {*parts[-1].tolist()} - {*names.tolist()}:
        problem = f"has the class {min(unknown)!r} only in the split {splits[-1].name}"
        raise ConfigError("dataset.label", column, problem, f"correct or drop its samples; {remedy}")
    return [np.searchsorted(names, each) for each in parts], len(names), [*map(str, names)]


def _check_spelling(column: str, classes: list[str]) -> None:
    """Refuse "cat" beside "Cat" or "cat.". Single letters may differ in their case alone."""
    seen: dict[str, str] = {}
    for name in classes:
        other = seen.setdefault(name.casefold().removesuffix(".") if len(name) > 1 else name, name)
        problem, remedy = f"has the classes {other!r} and {name!r}", "spell them alike, or rename one if they differ"
        require(other == name, "dataset.label", column, problem, remedy)


def _clients(splits: list[Split], column: str | None) -> list[np.ndarray]:
    """Number the clients of all splits together. A test split need not name any."""
    parts = [each.names(column) for each in splits if column is not None and column in each.features]
    known = np.unique(np.concatenate(parts or [np.zeros(0)]))
    numbers = [np.searchsorted(known, each.astype(known.dtype)) for each in parts]
    return numbers + [np.zeros(0, np.int64)] * (len(splits) - len(parts))


def _with_held_out(whole: Part, share: float) -> list[Part]:
    """Hold out a share of each client, or else of each class. Each keeps at least one sample for training."""
    groups = whole.clients if len(whole.clients) else as_classes(torch.from_numpy(whole.labels)).numpy()
    mixed = np.random.default_rng(0).permutation(len(groups))
    order = mixed[np.argsort(groups[mixed], kind="stable")]
    sizes = np.bincount(groups)
    ends = sizes.cumsum()
    counts = np.minimum(np.diff(np.rint(ends * share), prepend=0), sizes - 1)  # small groups pass their remainders on
    is_held = np.zeros(len(groups), bool)
    is_held[order] = np.arange(len(groups)) >= np.repeat(ends - counts, sizes)
    problem = f"holds out none of the {len(groups):,} samples, since each class or client keeps one"
    require(is_held.any(), "dataset.held_out", share, problem, "raise it, add a test split, or check the columns")
    return [whole.at(~is_held), whole.at(is_held)]


def _statistics(pixels: np.ndarray) -> dict[str, Any]:
    white, mean, std, _ = scale_of(torch.from_numpy(pixels), 255, None, None, is_table=False)
    return {"white": white, "mean": mean, "std": std, "channels_last": False}


def _told(splits: list[Split], columns: Columns, classes: int, train: Part, test: Part) -> str:
    first, *others = columns.inputs
    inputs = f"{len(columns.inputs)} columns, {first} to {others[-1]}" if others else first
    kind = "real values" if columns.regression else f"{classes:,} classes"
    shape = "x".join(map(str, train.samples.shape[1:]))
    owners = f" of {len(np.unique(train.clients)):,} clients" if len(train.clients) else ""
    held = f"in the split {splits[1].name}" if splits[1:] else "held out"
    sizes = f"{len(train.labels):,} training samples{owners}, and {len(test.labels):,} {held}"
    return f"predicts {columns.label} ({kind}) from {inputs}{'' if others else f' ({shape})'}; it has {sizes}"
