"""Turn the columns of a split of Hugging Face's `datasets` into arrays, or name the row that is wrong."""

import math
from collections.abc import Sequence
from functools import reduce
from itertools import pairwise
from typing import Any, NamedTuple

import datasets
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import ImageOps

from distsgd.core.resources import free_memory
from distsgd.runner.data import pictures
from distsgd.runner.data.hub_settings import Source
from distsgd.runner.errors import ConfigError, require

AT_ONCE = 1000  # images
ONLY_NUMBERS = "correct it, or leave the column out with dataset.ignore=[NAME]. Texts to model are for dataset=text"


class Split(NamedTuple):
    source: Source
    name: str
    table: pa.Table
    features: dict[str, Any]

    @classmethod
    def of(cls, source: Source, name: str, dataset: datasets.Dataset) -> Split:
        """Leave out the empty rows of a spreadsheet, and the spaces around its columns' names."""
        table = dataset.with_format("arrow")[:]
        if all(each.null_count for each in table.columns):
            table = table.filter(reduce(pc.or_, map(pc.is_valid, table.columns)))
        names = [each.strip() for each in table.column_names]
        for earlier, later in pairwise(sorted(names)):
            if earlier == later:
                raise source.refusal(f"has two columns named {later!r}", "rename one")
        features = dict(zip(names, map(dataset.features.get, table.column_names), strict=True))
        return cls(source, name, table.rename_columns(names), features)

    def holds_images(self, column: str) -> bool:
        """A file that `datasets` has not written may lack the feature."""
        kind = self.table[column].type
        is_encoded = pa.types.is_binary(kind) or pa.types.is_large_binary(kind)
        return is_encoded or (pa.types.is_struct(kind) and "bytes" in kind.names)

    def names(self, column: str) -> np.ndarray:
        """Return a column of classes or clients, as texts or numbers (N,)."""
        values = self._values(column)
        if pa.types.is_string(values.type) or pa.types.is_large_string(values.type):
            texts = np.strings.strip(pc.utf8_normalize(values, "NFKC").to_numpy(zero_copy_only=False).astype(str))
            self._refuse_any(texts == "", column, "has no value")
            return np.asarray(texts)
        numbers = self.numbers(column)
        self._refuse_any(np.full(1, numbers.ndim > 1), column, "has several values", "choose a column with one")
        return numbers.astype(np.int64) if (numbers == numbers.round()).all() else numbers

    def numbers(self, column: str) -> np.ndarray:
        """Return a column of numbers (N,), or of lists that all have one shape (N, ...)."""
        values = self._values(column)
        shape = [len(values)]
        while hasattr(values.type, "value_type"):
            lengths = pc.list_value_length(values).fill_null(-1).to_numpy().reshape(shape[0], -1)
            self._refuse_any((lengths != lengths[0, 0]).any(1), column, "has another length than row 1")
            shape.append(int(lengths[0, 0]))
            values = values.flatten()
        numbers = values.to_numpy(zero_copy_only=False)
        if numbers.dtype.kind not in "biuf":  # decimals, or texts that may be numbers
            if (odd := next((at for at, each in enumerate(numbers) if not _is_number(each)), None)) is not None:
                row = odd // math.prod(shape[1:])
                raise self._refusal(row, column, f"has {str(numbers[odd])[:30]!r}, which is no number", ONLY_NUMBERS)
            numbers = numbers.astype(np.float64)
        self._refuse_any(~np.isfinite(numbers).reshape(shape[0], -1).all(1), column, "has no finite value")
        return np.asarray(numbers.astype(np.uint8) if numbers.dtype == bool else numbers).reshape(shape)

    def rows(self, columns: Sequence[str]) -> np.ndarray:
        """Return a table (N, F). A single column of matrices gives images."""
        parts = [*map(self.numbers, columns)]
        if len(parts) == 1 and parts[0].ndim > 2:
            values = parts[0][:, None] if parts[0].ndim == 3 else parts[0]
        else:
            values = np.concatenate([each.reshape(len(each), -1) for each in parts], 1)
        if values.dtype.kind == "f":
            return values
        return values.astype(np.uint8 if 0 <= values.min() <= values.max() <= 255 else np.int64)

    def images(self, column: str, size: int | None) -> np.ndarray:
        """Return pixels (N, C, H, W) uint8. They have one channel if all are grey."""
        count = self.table.num_rows
        pixels = np.empty((0, 0, 0, 0), np.uint8)
        for start in range(0, count, AT_ONCE):
            block = self._decoded(column, start, size, pixels.shape[2:] if start else None)
            if (block == block[:, :1]).all():
                block = block[:, :1]
            if block.shape[1] > pixels.shape[1]:
                self._check_room(count * block[0].nbytes, size)
                wider = np.empty((count, *block.shape[1:]), np.uint8)
                wider[:start] = pixels[:start] if start else 0
                pixels = wider
            pixels[start : start + AT_ONCE] = block
        return pixels

    def _decoded(self, column: str, start: int, size: int | None, shape: tuple[int, ...] | None) -> np.ndarray:
        feature = datasets.Image()
        stored = self.table[column].slice(start, AT_ONCE).combine_chunks()
        self._refuse_any(stored.is_null().to_numpy(zero_copy_only=False), column, "has no image", first=start)
        stored = feature.cast_storage(stored)
        contents = feature.embed_storage(stored).field("bytes").to_pylist()  # this reads the files of a folder
        block = []
        for row, (content, path) in enumerate(zip(contents, stored.field("path").to_pylist(), strict=True), start):
            place = f"row {row + 1:,} of the split {self.name}" + (f" ({path})" if path else "")
            image = pictures.read(place, content or b"")
            block.append(np.asarray(ImageOps.fit(image, (size, size)) if size else image))
            shape = shape or block[0].shape[:2]
            if block[-1].shape[:2] != shape:
                problem = f"{place} has {image.height} x {image.width} pixels, and row 1 has {shape[0]} x {shape[1]}"
                raise ConfigError("dataset.size", None, problem, "set it to a width, to scale all images")
        return np.ascontiguousarray(np.stack(block).transpose(0, 3, 1, 2))

    def _check_room(self, needed: int, size: int | None) -> None:
        problem = (
            f"decoding the split {self.name} takes {2 * needed / 1e9:.3g} GB, and {free_memory() / 1e9:.3g} are free"
        )
        remedy = "set a smaller size, or stream a folder of large images with dataset=imagenet"
        require(2 * needed < free_memory(), "dataset.size", size, problem, remedy)

    def _values(self, column: str) -> pa.Array:
        values = self.table[column].combine_chunks()
        values = values.storage if isinstance(values, pa.ExtensionArray) else values
        values = values.dictionary_decode() if isinstance(values, pa.DictionaryArray) else values
        self._refuse_any(values.is_null().to_numpy(zero_copy_only=False), column, "has no value")
        return values

    def _refuse_any(
        self, are_wrong: np.ndarray, column: str, problem: str, remedy: str = "correct or drop that row", first: int = 0
    ) -> None:
        if are_wrong.any():
            raise self._refusal(first + int(are_wrong.argmax()), column, problem, remedy)

    def _refusal(self, row: int, column: str, problem: str, remedy: str) -> ConfigError:
        return self.source.refusal(
            f"the column {column!r} {problem} in row {row + 1:,} of the split {self.name}", remedy
        )


def _is_number(value: object) -> bool:
    try:
        float(str(value))
    except ValueError:
        return False
    return True
