"""Write a packed file, and compare one with its folder."""

import hashlib
import io
import os
import shutil
import struct
import zlib
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import batched, chain
from pathlib import Path
from typing import BinaryIO

import numpy as np
from PIL import Image

from distsgd.core.resources import cores
from distsgd.runner.data import complaints, decoding, packed, pictures
from distsgd.runner.data.files import bad_file, note
from distsgd.runner.data.fingerprint import MOST_FILES
from distsgd.runner.data.folders import Listing, unsplit
from distsgd.runner.data.packed import HEADER, MAGIC, RECORD, VERSION, Pack, Record
from distsgd.runner.errors import DataError
from distsgd.runner.machine.locks import lock
from distsgd.runner.problems.hashes import READERS, remembered

QUALITY = 90  # of the JPEGs that are written
LONGEST = 65_500  # a JPEG cannot have a longer side
CHUNK = 32  # images per task of a thread
JPEG = (".jpg", ".jpeg", ".jfif", ".jpe")
Decode = Callable[[bytes, str], np.ndarray]  # gets an image's content and its path
Progress = Callable[[str, int, int], object]  # gets the activity, the images that are done, and all images


@dataclass
class Packer:
    """Packs `folder` into `path`. The key of a `DataError` is the file or folder at fault."""

    folder: Path
    path: Path
    size: int
    decoded: bool
    progress: Progress = lambda *_: None

    def __post_init__(self) -> None:
        if self.path.exists() and not packed.has_magic(self.path) and not _is_empty_file(self.path):
            raise DataError(self.path, ..., "exists, and is not a packed file", "move it away, or set --output")
        self.path = self.path.resolve()  # a link to another disk stays a link
        self.listing = unsplit(self.folder)
        self.count = self.listing.size
        self._header = HEADER.pack(MAGIC, VERSION, self.size, self.decoded)
        self._place = os.path.relpath(self.folder.parent.resolve() / self.folder.name, self.path.parent)

    def why_outdated(self) -> str | None:
        """Compare every image of the existing file with the folder. Return None if the file is up to date."""
        try:
            pack = Pack(self.path)
        except DataError as error:
            return error.problem
        if (pack.size, pack.decoded) != (self.size, self.decoded):
            return f"was packed with --size={pack.size}{' --decoded' if pack.decoded else ''}"
        if difference := _difference(pack, self.listing, self.folder):
            return f"is out of date ({difference})"
        if pack.about["source"] != self._place:
            return f"was packed from {pack.folder}"
        with self.path.open("rb") as file:
            valid = len(self._valid_offsets(file, may_be_old=pack.findings is None)) - 1
        return None if valid == self.count else f"differs from {self.listing.path(valid)}"

    def write(self) -> None:
        """Write the file under another name, and rename it when it is complete. Go on where an earlier call stopped."""
        draft = packed.unfinished(self.path)
        try:
            with lock(self.path) as is_ours:
                if not is_ours:
                    raise DataError(self.path, ..., "is being written by another `experiments pack`", "wait for it")
                with draft.open("a+b") as file:
                    self._complete(file)
                draft.replace(self.path)
        except OSError as error:
            remedy = "make room and repeat the command to go on, or choose another place with --output"
            remedy = remedy if draft.exists() else "choose another place with --output"
            raise DataError(self.path, ..., f"cannot be written ({error.strerror})", remedy) from error

    def _complete(self, file: BinaryIO) -> None:
        offsets = self._valid_offsets(file)
        missing = range(len(offsets) - 1, self.count)
        file.truncate(offsets[-1] if missing.start else 0)
        file.write(b"" if missing.start else self._header)
        damaged: list[DataError] = []
        with complaints.listening() as listener:
            attempt = partial(self._attempt, decode=listener.decode)
            self._check_room(missing, attempt)
            for done, record in enumerate(_in_order(attempt, missing, min(cores(), READERS)), missing.start + 1):
                if isinstance(record, DataError):
                    damaged.append(record)
                elif not damaged:  # after a damaged image, we only look for more
                    offsets.append(offsets[-1] + file.write(record))
                self.progress("checking" if damaged else "packing", done, self.count)
        if damaged:
            raise _as_one(damaged)
        findings = pictures.examine_some(self.listing.some(MOST_FILES))._asdict()
        about, arrays = packed.index_of(self.listing, self.folder, offsets, source=self._place, findings=findings)
        rest = b"".join([about, arrays, struct.pack("<QQ", offsets[-1], len(about))])
        digest = hashlib.sha256(self._header)
        digest.update(rest)
        file.writelines([rest, digest.digest()])
        file.flush()
        os.fsync(file.fileno())

    def _check_room(self, missing: range, attempt: Callable[[int], bytes | DataError]) -> None:
        """Estimate the space from a sample, and refuse to start if it is clearly not there."""
        if len(missing) > 10 * CHUNK:
            records = map(attempt, missing[:: len(missing) // CHUNK])
            sample = [len(record) if isinstance(record, bytes) else 0 for record in records]
            needed, disk = np.mean(sample) * len(missing), shutil.disk_usage(self.path.parent)
            if disk.total and needed > 1.2 * disk.free:  # some network file systems report no size
                problem = f"needs about {needed / 1e6:,.0f} MB, but its disk has {disk.free / 1e6:,.0f} MB free"
                raise DataError(self.path, ..., problem, "make room, or choose another place with --output")

    def _valid_offsets(self, file: BinaryIO, may_be_old: bool = True) -> "array[int]":
        """Return the bounds of the file's images, up to the first that is damaged or differs from its original."""
        offsets = array("q", [HEADER.size])
        file.seek(0)
        if file.read(HEADER.size) != self._header:
            return offsets

        def compare(numbered: tuple[int, Record]) -> Record | None:
            number, record = numbered
            is_valid = _is_from(record, self.listing.path(number), self.folder)
            return record if is_valid and not (may_be_old and self._lacks_background(number, record)) else None

        records = zip(range(self.count), _intact_records(file), strict=False)
        for record in _in_order(compare, records, READERS):
            if record is None:
                break
            offsets.append(offsets[-1] + RECORD.size + record.length)
            self.progress("checking", len(offsets) - 1, self.count)
        return offsets

    def _lacks_background(self, number: int, record: Record) -> bool:
        """Return whether an earlier version made this record, and ignored the transparency of its image."""
        path = self.listing.path(number)
        if path.lower().endswith(JPEG) or not pictures.is_transparent(path):
            return False
        return Record(*RECORD.unpack_from(self._record(number))).checksum != record.checksum

    def _attempt(self, number: int, decode: Decode) -> bytes | DataError:
        try:
            return self._record(number, decode)
        except DataError as error:
            return error.with_traceback(None)

    def _record(self, number: int, decode: Decode = decoding.decode) -> bytes:
        """Scale and encode one image. A file that needs neither is stored as it is."""
        path = self.listing.path(number)
        stamp, original = _stamp(path, self.folder), decoding.content(path)  # in this order, an edit is noticed
        pixels, content = decode(original, path), original
        height, width, _ = pixels.shape
        if min(height, width) > self.size:
            height, width = decoding.with_shorter_side(pixels, self.size)
            # Crops are scaled once more. With the bilinear filter both times, they would be blurred and cost accuracy.
            image = Image.fromarray(pixels).resize((width, height), Image.Resampling.LANCZOS)
            content = image.tobytes() if self.decoded else _encoded(image)
        elif self.decoded:
            content = pixels.tobytes()
        checksums = packed.checksum(height, width, content), zlib.crc32(original)
        return RECORD.pack(len(content), height, width, *checksums, stamp) + content


def _as_one(errors: list[DataError]) -> DataError:
    """Return an error that names all images that cannot be read."""
    if len(errors) == 1:
        return errors[0]
    lines = "".join(f"\n  {error.problem}; {error.remedy}" for error in errors)
    return bad_file(f"{len(errors):,} images", f"cannot be read. Repeat the command when they are mended:{lines}")


def check(pack: Pack, resize: int) -> None:
    """Refuse a packed file that is damaged, too small for `resize`, or out of date."""
    deque(_in_order(pack.content, pack.sample(), READERS), maxlen=0)  # this verifies their checksums
    if resize > pack.size and pack.has_scaled_images():
        problem = f"has images that were scaled down to {pack.size} pixels, less than dataset.resize={resize}"
        raise DataError(pack.path, ..., problem, f"set dataset.resize={pack.size}, or run `{pack.command(resize)}`")
    if pack.findings is not None:
        pack.findings.tell()
    if not pack.folder.is_dir():
        return
    try:
        listing = unsplit(pack.folder)
    except DataError as error:
        note(f"{pack.path} is used without comparing it with its folder, because {error.key} {error.problem}")
        return

    if difference := _difference(pack, listing, pack.folder) or _first_change(pack, listing.paths()):
        remedy = f"run `{pack.command()}`, or rename the folder to use the file as it is"
        raise DataError(pack.path, ..., f"is out of date ({difference})", remedy)
    if pack.findings is None:
        _examine_originals(pack, listing)


def _first_change(pack: Pack, paths: list[str]) -> str:
    """Name the first image that differs from its packed copy."""

    def changed(number: int) -> str:
        return "" if _is_from(pack.record(number), paths[number], pack.folder) else f"{paths[number]} has changed"

    def search() -> str:
        return next(filter(None, _in_order(changed, range(pack.count), READERS)), "")

    try:
        return remembered("first change", [pack.path, *paths], search)
    except OSError as error:
        return f"{error.filename} has changed"


def _examine_originals(pack: Pack, listing: Listing) -> None:
    """Give the notes that a file from an earlier version lacks."""
    findings = pictures.examine_some(listing.some(MOST_FILES))
    if findings.transparent and (pack.decoded or pack.has_scaled_images()):
        note(f"{pack.path} was packed without a background for transparent pixels; run `{pack.command()}`")
    else:
        findings.tell()


def _difference(pack: Pack, listing: Listing, folder: Path) -> str | None:
    """Say how the names and labels of the packed images differ from those in the folder."""
    count = listing.size
    if count != pack.count:
        return f"it has {pack.count:,} images, and {folder} has {count:,}"
    is_same = pack.listing.classes == listing.classes and all(
        old.folders == [os.path.relpath(each, folder) for each in new.folders]
        and all(map(np.array_equal, old[1:], new[1:]))
        for old, new in zip(pack.listing[1:], listing[1:], strict=True)
    )
    return None if is_same else f"images in {folder} were renamed, moved or relabelled"


def _encoded(image: Image.Image) -> bytes:
    image.save(file := io.BytesIO(), "JPEG" if max(image.size) <= LONGEST else "PNG", quality=QUALITY)
    return file.getvalue()


def _is_empty_file(path: Path) -> bool:
    return path.is_file() and path.stat().st_size == 0


def _stamp(path: str, folder: Path) -> bytes:
    """Hash a file's path in the folder, its size and its modification time. A missing file matches no stamp."""
    with suppress(OSError):
        status = os.stat(path)  # noqa: PTH116  (a Path costs more than the call)
        facts = f"{path.removeprefix(str(folder))} {status.st_size} {status.st_mtime_ns}"
        return hashlib.blake2b(os.fsencode(facts), digest_size=8).digest()
    return b""


def _is_from(record: Record, path: str, folder: Path) -> bool:
    """Return whether the record was made from this file. The file is read only if it was touched or copied since."""
    with suppress(DataError):
        is_untouched = record.source_stamp == _stamp(path, folder)
        return is_untouched or record.source_checksum == zlib.crc32(decoding.content(path))
    return False


def _intact_records(file: BinaryIO) -> Iterator[Record]:
    """Yield the records from the file's position on, up to the first that is cut off or damaged."""
    left = os.fstat(file.fileno()).st_size - file.tell()
    while left >= RECORD.size:
        record = Record(*RECORD.unpack(file.read(RECORD.size)))
        left -= RECORD.size + record.length
        if left < 0 or packed.checksum(record.height, record.width, file.read(record.length)) != record.checksum:
            return
        yield record


def _in_order[S, T](function: Callable[[S], T], items: Iterable[S], threads: int) -> Iterator[T]:
    """Map in threads, and hold only a few results at a time."""
    chunks = (map(function, chunk) for chunk in batched(items, CHUNK, strict=False))
    with ThreadPoolExecutor(threads) as pool:
        yield from chain.from_iterable(pool.map(list, chunks, buffersize=threads + 1))
