"""Which images a folder holds, and of which class each is: train/<class>/* and val/<class>/*, or only <class>/*."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

import numpy as np

from distsgd.runner.data import answers
from distsgd.runner.data.files import notes
from distsgd.runner.data.pictures import ENDINGS, OTHERS
from distsgd.runner.errors import DataError

LAYOUT = (
    "expected train/<class>/ and val/<class>/, folders of images with the same classes; set dataset.root to the folder "
    "of both, or to a folder that has only the classes"
)
HELD_OUT = 0.1
SPLIT = re.compile(r"(?<![a-z])(train(ing)?|val(id(ation)?)?|test(ing)?|dev|eval)(set)?(?![a-z])", re.IGNORECASE)
"""A word in a folder's name that says that it is a part of a data set."""
CLUTTER = {
    *("@eadir", "@tmp", "#recycle", "@recycle", "@recently-snapshot", "#snapshot"),  # network storage
    *("lost+found", "@lost+found", "__macosx", "$recycle.bin", "system volume information", "__pycache__"),
}
"""Folders that systems and programs leave behind, in small letters; hidden ones are others."""
_IN_WORDS = "copy|copie|copia|cópia|kopie|backup|kopia|kopi|копия|副本|コピー|복사본"
COPY = re.compile(
    rf"(?:(?:{_IN_WORDS}) (?:of|de|di|von|van) )?(.+?)(?: \(\d+\)|[ _–—-]+\(?(?:[^()]* )?(?:{_IN_WORDS})\d*\b.*)?",
    re.IGNORECASE,
)
"""What file managers and cloud drives call a copy of a folder, with that folder's name."""
Row = tuple[int, str, list[str]]
"""A class, a folder, and the names of the images of that class in it."""


class Images(NamedTuple):
    """Image files, those of a class together. Arrays, for lists of a million are slow to hand to another process."""

    folders: list[str]
    folder: np.ndarray
    """(N,) int32: the number of each one's folder."""
    names: np.ndarray
    """(N,) bytes."""
    labels: np.ndarray
    """(N,) int64: the number of each one's class."""

    def path(self, number: int) -> str:
        return f"{self.folders[self.folder[number]]}/{os.fsdecode(self.names[number])}"


class Listing(NamedTuple):
    """What is in a folder of images."""

    classes: list[str]
    train: Images
    val: Images

    def path(self, number: int) -> str:
        """The path of an image, counted from the first for training to the last for validation."""
        size = len(self.train.labels)
        return self.train.path(number) if number < size else self.val.path(number - size)

    def some(self, most: int) -> list[str]:
        """Paths of images that are spread evenly, or of all."""
        size = len(self.train.labels) + len(self.val.labels)
        return [self.path(number) for number in np.linspace(0, size - 1, min(size, most)).astype(int).tolist()]


def listed(root: Path, held_out: float | None = None) -> Listing:
    """The images below train/ and val/; no file is opened.

    The folders in train/ are the classes, but for hidden ones and those that systems leave behind; images may lie
    deeper in them. A validation set that lies in one folder is sorted by the list that was published with it.
    If the classes lie directly in `root`, the share `held_out` of each is the validation set.

    Raises:
        DataError: a part is missing, a class has no images in one, or looks like a copy of another.
    """
    train, val = root / "train", root / "val"
    try:
        if _is_flat(root):
            return _split(root, held_out or HELD_OUT)
        if held_out is not None and val.is_dir():
            raise DataError(f"{val} is the held-out part; leave out dataset.held_out={held_out}")
        classes, tested = _class_folders(train), _class_folders(val)
        if len(classes) < 2:
            has = f"one class alone, {next(iter(classes))}" if classes else "no class folders"
            raise DataError(f"{train} has {has}; {LAYOUT}")
        if tested.keys() & classes.keys() or len(tested) > 1:
            rows = _by_folder(_matched(tested, classes))
        else:
            rows = _by_list(val, [*classes])
        names = [*classes]
        return Listing(names, _gathered(train, names, _by_folder(classes)), _gathered(val, names, rows))
    except OSError as error:
        raise DataError(
            f"{error.filename} cannot be read ({error.strerror}); make it readable, or delete it"
        ) from error


def _is_flat(root: Path) -> bool:
    """Whether the folders in `root` are classes, and no folder's name states a split. One class may be "train"."""
    if not root.is_dir() or (root.name in ("train", "val") and _has_both(root.parent)):
        return False
    below = {folder: _folders(folder) for folder in _folders(root)}
    named = [folder for folder in below if SPLIT.search(folder.name)]
    words = {word[1].lower() for folder in named for word in SPLIT.finditer(folder.name)}
    if any(below[folder] for folder in named) or (len(words) > 1 and 2 * len(named) >= len(below)):
        return False
    others = [folder for folder in named if folder.name.lower() != "train"]
    others += [each for inner in below.values() for each in inner]
    return len(below) > 1 and not any(SPLIT.fullmatch(each.name) or _has_both(each) for each in others)


def _has_both(folder: Path) -> bool:
    return (folder / "train").is_dir() and (folder / "val").is_dir()


def _split(root: Path, share: float) -> Listing:
    """Hold out a share of each class. A hash of the file names chooses it, the same for every seed and machine."""
    classes = _class_folders(root)
    images = _gathered(root, [*classes], _by_folder(classes))
    keys = np.array(
        [hashlib.sha256(normalize("NFC", os.fsdecode(name)).encode(errors="replace")).digest() for name in images.names]
    )
    held, start = np.zeros(len(keys), dtype=bool), 0
    for folder, size in zip(classes.values(), np.bincount(images.labels).tolist(), strict=True):
        if size < 2:
            raise DataError(f"{folder} has only one image; a class needs one to train on and one to hold out")
        count = min(max(1, round(share * size)), size - 1)
        held[start + np.argsort(keys[start : start + size], kind="stable")[:count]] = True
        start += size
    notes[
        f"{root} has {len(classes)} classes and no val/: training on {(~held).sum():,} images and holding out "
        f"{held.sum():,} (dataset.held_out={share} of each class)"
    ] = None
    train, val = (
        Images(images.folders, images.folder[its], images.names[its], images.labels[its]) for its in (~held, held)
    )
    return Listing([*classes], train, val)


def _class_folders(part: Path) -> dict[str, str]:
    """Their paths by name, in order. Names that look alike are the same, however a system has encoded their accents."""
    if not part.is_dir():
        raise _missing(part)
    with os.scandir(part) as entries:
        found = {normalize("NFC", each.name): each for each in entries if not _is_clutter(each.name)}
    names = sorted(name for name, each in found.items() if each.is_dir())
    for name, each in sorted(found.items()):
        if each.is_symlink() and not Path(each.path).exists():
            raise DataError(f"{each.path} is a link to what is not there; mend or delete it")
        copied = COPY.fullmatch(name)
        if each.is_dir() and copied and copied[1] != name and copied[1] in names:
            raise DataError(
                f"{each.path} looks like a copy of {copied[1]}, and would be a class of its own; delete it, or, "
                "if it is one, rename it"
            )
    loose = [name for name, each in found.items() if name.lower().endswith(ENDINGS) and each.is_file()]
    if names and loose:
        notes[f"{part}: {len(loose)} images beside the folders of classes, such as {loose[0]}, are left out"] = None
    return {name: found[name].path for name in names}


def _missing(part: Path) -> DataError:
    """What to say where there is no train/ or val/: where both are, or what there is instead."""
    root = part.parent
    if root.is_file():
        return DataError(f"{root} is a file; unpack it, and set dataset.root to the folder of train/ and val/")
    if not root.exists():
        beside = [each.name for each in root.parent.glob("*") if each.is_dir()]
        meant = [str(root.with_name(name)) for name in get_close_matches(root.name, beside, n=1)]
        instead = f"did you mean {meant[0]}?" if meant else LAYOUT
        return DataError(f"{part}: No such file or directory, as there is no folder {root}; {instead}")
    near, level = [*root.parents[:2]], [root] if root.is_dir() else []
    for _ in range(3):
        level = [folder for above in level for folder in _folders(above)][:50]
        near += level
    both = next(filter(_has_both, near), None)
    if both is not None:
        return DataError(f"{part}: No such file or directory; did you mean dataset.root={both}?")
    beside = sorted(each.name for each in root.glob("*") if not _is_clutter(each.name))
    there = f", there are {', '.join(beside[:6])}" if beside else ""
    remedy = "; rename the held-out folder to val, or add /train to dataset.root to hold out a part of it"
    held_out = remedy if (root / "train").is_dir() else ""
    return DataError(f"{part}: No such file or directory{there}; {LAYOUT}{held_out}")


def _folders(above: Path) -> list[Path]:
    with os.scandir(above) as entries:
        return sorted(Path(each.path) for each in entries if each.is_dir() and not _is_clutter(each.name))


def _is_clutter(name: str) -> bool:
    return name.startswith(".") or name.lower() in CLUTTER


def _matched(found: dict[str, str], classes: dict[str, str]) -> dict[str, str]:
    """The folder of each class; where it takes that, whatever its capitals."""
    if found.keys() == classes.keys():
        return found
    by_letters = {name.casefold(): path for name, path in found.items()}
    if len(by_letters) == len(found) and sorted(by_letters) == sorted(map(str.casefold, classes)):
        return {name: by_letters[name.casefold()] for name in classes}
    odd = sorted(found.keys() ^ classes.keys())
    more = f", like {', '.join(odd[1:4])}" if len(odd) > 1 else ""
    raise DataError(f"{odd[0]} is a class in only one of train/ and val/{more}; {LAYOUT}")


def _by_folder(folders: dict[str, str]) -> list[Row]:
    return [(label, *below) for label, top in enumerate(folders.values()) for below in _images_below(top)]


def _by_list(part: Path, classes: Sequence[str]) -> list[Row]:
    """The images that lie in one folder, by the list that says their classes.

    It may know more classes than there are: where train/ is a part of a data set, so are the images taken.
    """
    below = _images_below(str(part))
    if not below:
        raise DataError(f"{part} has neither class folders nor images; {LAYOUT}")
    path, class_of = answers.find(part)
    numbers = {name: number for number, name in enumerate(classes)}
    rows: dict[tuple[int, str], list[str]] = {}
    for folder, names in below:
        for name in names:
            answer = class_of.get(name.rpartition(".")[0])
            if answer is None:
                raise DataError(f"{folder}/{name} is not in {path}, by which images without class folders are sorted")
            if answer in numbers:
                rows.setdefault((numbers[answer], folder), []).append(name)
    notes[f"{part} has no class folders: its images are sorted by {path}"] = None
    return [(*key, names) for key, names in sorted(rows.items())]


def _images_below(top: str) -> list[tuple[str, list[str]]]:
    """Every folder from `top` on that has images, and their names, both in order."""
    found, left = [], [top]
    while left:
        here, names = left.pop(), []
        with os.scandir(here) as entries:
            for entry in entries:
                name = entry.name
                ending = name[name.rfind(".") :].lower()
                if name[0] == ".":
                    continue
                if ending in ENDINGS:
                    names.append(name)
                elif ending in OTHERS:
                    raise DataError(f"{entry.path}: images of this kind cannot be read; convert them to JPEG or PNG")
                elif entry.is_dir() and name.lower() not in CLUTTER and not _leads_back(entry):
                    left.append(entry.path)
        if names:
            found.append((here, sorted(names)))
    return sorted(found)


def _leads_back(entry: os.DirEntry[str]) -> bool:
    """Whether it is a link to a folder that it lies in."""
    return entry.is_symlink() and Path(entry.path).resolve() in Path(entry.path).parent.resolve().joinpath("_").parents


def _gathered(part: Path, classes: Sequence[str], rows: Sequence[Row]) -> Images:
    """
    Raises:
        DataError: a class has no images.
    """
    full = {label for label, _, _ in rows}
    empty = [name for label, name in enumerate(classes) if label not in full]
    if empty:
        more = f", nor has {', '.join(empty[1:4])}" if len(empty) > 1 else ""
        raise DataError(f"{part / empty[0]} has no image{more}; fill or delete it; {LAYOUT}")
    counts = [len(names) for _, _, names in rows]
    return Images(
        [folder for _, folder, _ in rows],
        np.repeat(np.arange(len(rows), dtype=np.int32), counts),
        np.array([os.fsencode(name) for _, _, names in rows for name in names]),
        np.repeat(np.array([label for label, _, _ in rows], dtype=np.int64), counts),
    )
