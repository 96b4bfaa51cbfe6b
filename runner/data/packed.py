r"""Read a packed file: all images of a folder in one file that is mapped into memory.

This is format 1. Numbers are little-endian. Training images come first, then validation images, if the folder has val/.

header      b"distsgd images\r\n"; uint32 version, --size, and 1 with --decoded or else 0
each image  uint64 length; uint32 height, width, CRC-32 of (height, width, content), and CRC-32 of the original;
            an 8-byte hash of the original's path, size and modification time;
            the content: an image file, or RGB bytes row by row
index       JSON: `source` (the folder, relative to the file), `classes`, `name_bytes`, the `counts` and `folders` for
            training and validation, and optionally `findings` about transparent and dark images. Then arrays:
            the int64 offset of each image and of the index; int32 labels; int32 positions in `folders`;
            file names, padded with zeros to `name_bytes`
footer      uint64 offset of the index, and length of its JSON; SHA-256 of everything before it except the images
"""

import hashlib
import json
import mmap
import os
import shlex
import struct
import zlib
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from distsgd.runner.data import decoding, pictures
from distsgd.runner.data.fingerprint import MOST_FILES, of_content
from distsgd.runner.data.folders import Images, Listing
from distsgd.runner.errors import DataError
from distsgd.runner.problems.hashes import remembered

ENDING, UNFINISHED = ".packed", ".unfinished"
MAGIC, VERSION = b"distsgd images\r\n", 1
HEADER = struct.Struct("<16sIII")  # MAGIC, VERSION, the shorter side, whether the images are decoded
RECORD = struct.Struct("<QIIII8s")  # see `Record`
FOOTER = struct.Struct("<QQ32s")  # where the index starts, the length of its JSON, a hash of all but the images
REPACK = "run `experiments pack` on its folder again"


class Record(NamedTuple):
    """What precedes the bytes of each image."""

    length: int
    height: int
    width: int
    checksum: int  # see `checksum`
    source_checksum: int  # the CRC-32 of the original file
    source_stamp: bytes  # a hash of the original's path, size and modification time


def checksum(height: int, width: int, content: bytes) -> int:
    return zlib.crc32(content, zlib.crc32(struct.pack("<II", height, width)))


def is_packed(path: Path) -> bool:
    """Return whether the path is meant to be a packed file, judging by its name or its first bytes."""
    return not path.is_dir() and (path.name.endswith(ENDING) or has_magic(path))


def has_magic(path: Path) -> bool:
    if not (path.is_file() and os.access(path, os.R_OK)):
        return False
    with path.open("rb") as file:
        return file.read(len(MAGIC)) == MAGIC


def unfinished(path: Path) -> Path:
    """Return the name that a packed file has until it is complete."""
    return path.with_name(path.name + UNFINISHED)


def index_of(listing: Listing, folder: Path, offsets: Sequence[int], **about: object) -> tuple[bytes, bytes]:
    """Return the two parts of an index: its JSON and its arrays. `offsets` ends with the end of the last image."""
    _, train, val = listing
    names = np.concatenate([train.names, val.names])
    folders = [[os.path.relpath(each, folder) for each in part.folders] for part in (train, val)]
    about |= {"classes": listing.classes, "folders": folders, "counts": [len(train.labels), len(val.labels)]}
    numbers = [part.astype("<i4") for part in (train.labels, val.labels, train.folder, val.folder)]
    arrays = b"".join(each.tobytes() for each in (np.asarray(offsets, "<i8"), *numbers, names))
    return json.dumps(about | {"name_bytes": names.itemsize}).encode(), arrays


class Pack:
    """An open packed file. Its training images are numbered first. The key of a `DataError` is the file's path."""

    def __init__(self, path: Path, digest: bytes | None = None) -> None:
        """Open and check the file. If `digest` is given, another process has checked it, and it must be the same."""
        self.path, self._map = path, _mapped(path)
        _, version, self.size, self.decoded = HEADER.unpack_from(self._map)
        if version != VERSION:
            problem = f"has format version {version}, but this version of distsgd reads version {VERSION}"
            raise DataError(path, ..., problem, f"upgrade distsgd, or {REPACK}")
        start, length, self.digest = FOOTER.unpack(self._map[-FOOTER.size :])
        if digest not in (None, self.digest):
            raise DataError(path, ..., "was replaced during the run", "type the run-experiment command again")
        if digest is None and not self._has_index_at(start):
            raise DataError(path, ..., "is truncated, unfinished or damaged", f"copy it again, or {REPACK}")
        self.about: dict[str, Any] = json.loads(self._map[start : start + length])
        self.count: int = sum(self.about["counts"])
        self.offsets = np.frombuffer(self._map, "<i8", self.count + 1, start + length)
        self._listing_at = start + length + self.offsets.nbytes

    def _has_index_at(self, start: int) -> bool:
        if not HEADER.size <= start < len(self._map) - FOOTER.size:
            return False
        found = hashlib.sha256(self._map[: HEADER.size])
        found.update(memoryview(self._map)[start : -len(self.digest)])
        return bool(found.digest() == self.digest)

    @property
    def folder(self) -> Path:
        """The folder that was packed, if both are still where they were, or were moved together."""
        return Path(os.path.normpath(self.path.resolve().parent / self.about["source"]))

    def command(self, size: int = 0) -> str:
        """Return the command that packs the folder into this file again."""
        words = ["experiments", "pack", str(self.folder), f"--size={size or self.size}"]
        words += ["--decoded"] if self.decoded else []
        words += [f"--output={self.path}"] if str(self.path.resolve()) != f"{self.folder}{ENDING}" else []
        return shlex.join(words)

    @cached_property
    def listing(self) -> Listing:
        """The images as `folders.unsplit` listed them. Their paths are relative to the folder."""
        labels, folder = np.frombuffer(self._map, "<i4", 2 * self.count, self._listing_at).reshape(2, -1)
        names = np.frombuffer(self._map, f"S{self.about['name_bytes']}", self.count, self._listing_at + 8 * self.count)
        parts = slice(self.about["counts"][0]), slice(self.about["counts"][0], None)
        train, val = (
            Images(folders, folder[part], names[part], labels[part].astype(np.int64))
            for folders, part in zip(self.about["folders"], parts, strict=True)
        )
        return Listing(self.about["classes"], train, val)

    def sample(self) -> list[int]:
        """Return the numbers of some evenly spaced images."""
        return list(np.linspace(0, self.count - 1, min(self.count, MOST_FILES)).astype(int).tolist())

    def contents(self) -> list[object]:
        """Describe the images for a fingerprint: how they were packed, and the checksums of a sample."""
        return [self.size, self.decoded, [self.record(number).checksum for number in self.sample()]]

    def checksums(self) -> str:
        """Hash the checksums of all images."""

        def read() -> str:
            return of_content([self.record(number).checksum for number in range(self.count)])

        return remembered("checksums", [self.path], read)

    @property
    def findings(self) -> pictures.Findings | None:
        """What a sample of the originals showed. None: the file is from a version that ignored transparency."""
        found = self.about.get("findings")
        return found and pictures.Findings(found["transparent"], found["brightest"])

    def has_scaled_images(self) -> bool:
        return any(min(each.height, each.width) == self.size for each in map(self.record, self.sample()))

    def has_transparent_files(self) -> bool:
        """Return whether a sample has transparent images that were stored as they are."""
        contents = () if self.decoded else map(self.content, self.sample())
        return any(pictures.is_transparent(each) for each in contents if not each.startswith(b"\xff\xd8"))  # a JPEG

    def record(self, number: int) -> Record:
        return Record(*RECORD.unpack_from(self._map, int(self.offsets[number])))

    def content(self, number: int) -> bytes:
        """Return the bytes of an image. Refuse them if their checksum is wrong."""
        record = self.record(number)
        content = self._map[self.offsets[number] + RECORD.size : self.offsets[number + 1]]
        if checksum(record.height, record.width, content) != record.checksum:
            raise self._damaged(number)
        return content

    def pixels(self, number: int) -> np.ndarray:
        """Return an image (H, W, 3). Decoded pixels are a view of the file: checking them would double the work."""
        if not self.decoded:
            return decoding.decode(self.content(number), str(self.path))
        (_, height, width, *_), (start, end) = self.record(number), self.offsets[number : number + 2].tolist()
        if height * width * 3 != end - start - RECORD.size:
            raise self._damaged(number)
        return np.ndarray((height, width, 3), np.uint8, self._map, start + RECORD.size)

    def prefetch(self, number: int) -> None:
        """Have the system fetch exactly this image in the background. A page fault would fetch its neighbours too."""
        start, end = self.offsets[number : number + 2].tolist()
        start -= start % mmap.PAGESIZE
        self._map.madvise(mmap.MADV_WILLNEED, start, end - start)

    def _damaged(self, number: int) -> DataError:
        problem = f"is damaged at the image {self.listing.path(number)}"
        return DataError(self.path, ..., problem, f"copy it again, or run `{self.command()}`")


def _mapped(path: Path) -> mmap.mmap:
    try:
        with path.open("rb") as file:
            start = file.read(HEADER.size + FOOTER.size)
            if not MAGIC.startswith(start[: len(MAGIC)]):
                raise DataError(path, ..., "is not a packed file", "make one with `experiments pack FOLDER`")
            if len(start) < HEADER.size + FOOTER.size:
                raise DataError(path, ..., "is truncated", f"copy it again, or {REPACK}")
            return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except FileNotFoundError:
        if unfinished(path).exists():
            raise DataError(path, ..., "is unfinished", "wait for `experiments pack`, or repeat it to go on") from None
        command = shlex.join(["experiments", "pack", str(path).removesuffix(ENDING)])
        raise DataError(path, ..., "does not exist", f"make it with `{command}`") from None
    except OSError as error:
        raise DataError(path, ..., f"cannot be read ({error.strerror})", "make it readable, or copy it") from error


class Part:
    """A `Store` of the training or the validation images of a packed file. Each loader process maps the file itself."""

    def __init__(self, pack: Pack, numbers: np.ndarray) -> None:
        self._pack: Pack | None = pack
        self._file, self._numbers = (pack.path, pack.digest), numbers.astype(np.int32)

    def keys(self) -> np.ndarray:
        """Return a hash of each image, (N,) uint64."""
        records = map((self._pack or Pack(*self._file)).record, self._numbers.tolist())
        return np.fromiter((each.checksum << 32 | each.source_checksum for each in records), np.uint64)

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_pack": None}

    def pixels(self, numbers: Sequence[int]) -> Iterator[np.ndarray]:
        pack = self._pack = self._pack or Pack(*self._file)
        in_file = self._numbers[list(numbers)].tolist()
        for number in in_file:
            pack.prefetch(number)
        return map(pack.pixels, in_file)
