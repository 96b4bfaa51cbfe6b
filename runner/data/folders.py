"""List the images in a folder and their classes. The layout is <class>/*, or train/<class>/* and val/<class>/*."""

import hashlib
import os
import re
from collections import defaultdict
from difflib import get_close_matches
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

import numpy as np

from distsgd.runner.data.answers import published_labels
from distsgd.runner.data.files import note
from distsgd.runner.data.pictures import ENDINGS, OTHERS
from distsgd.runner.errors import DataError

LAYOUT = "dataset.root needs one folder of images per class: either <class>/, or both train/<class>/ and val/<class>/"
HELD_OUT = 0.1
SPLIT = re.compile(r"(?<![a-z])(train(ing)?|val(id(ation)?)?|test(ing)?|dev|eval)(set)?(?![a-z])", re.IGNORECASE)
CLUTTER = {  # folders that systems and programs create, in lower case
    *("@eadir", "@tmp", "#recycle", "@recycle", "@recently-snapshot", "#snapshot"),  # network storage
    *("lost+found", "@lost+found", "__macosx", "$recycle.bin", "system volume information", "__pycache__"),
}
_COPY = "copy|copie|copia|cópia|kopie|backup|kopia|kopi|копия|副本|コピー|복사본"
COPY = re.compile(  # how file managers and cloud drives name a copy; group 1 is the name of the original
    rf"(?:(?:{_COPY}) (?:of|de|di|von|van) )?(.+?)(?: \(\d+\)|[ _–—-]+\(?(?:[^()]* )?(?:{_COPY})\d*\b.*)?",
    re.IGNORECASE,
)
Row = tuple[int, str, list[str]]  # a label, a folder, and the names of the images with that label in that folder


class Images(NamedTuple):
    """Image files, sorted by class. The fields are arrays, because long lists are slow to send to another process."""

    folders: list[str]
    folder: np.ndarray  # (N,) int32 indices into `folders`
    names: np.ndarray  # (N,) bytes
    labels: np.ndarray  # (N,) int64

    def path(self, number: int) -> str:
        return f"{self.folders[self.folder[number]]}/{os.fsdecode(self.names[number])}"

    def where(self, mask: np.ndarray) -> "Images":
        return Images(self.folders, self.folder[mask], self.names[mask], self.labels[mask])


class Listing(NamedTuple):
    classes: list[str]
    train: Images
    val: Images

    def path(self, number: int) -> str:
        """Return the path of an image. The validation images are numbered after the training images."""
        size = len(self.train.labels)
        return self.train.path(number) if number < size else self.val.path(number - size)

    @property
    def size(self) -> int:
        return len(self.train.labels) + len(self.val.labels)

    def paths(self) -> list[str]:
        """Return the paths of all images, in the order of `path`."""
        parts = ((each.folders, each.folder.tolist(), each.names.tolist()) for each in (self.train, self.val))
        return [
            f"{folders[at]}/{os.fsdecode(name)}" for folders, *rows in parts for at, name in zip(*rows, strict=True)
        ]

    def holding_out(self, held: np.ndarray | None) -> "Listing":
        """Make the training images in the mask `held` the validation images. None changes nothing."""
        return self if held is None else Listing(self.classes, self.train.where(~held), self.train.where(held))

    def some(self, most: int) -> list[str]:
        """Return the paths of up to `most` evenly spaced images."""
        return [self.path(at) for at in np.linspace(0, self.size - 1, min(self.size, most)).astype(int).tolist()]


def listed(root: Path, held_out: float | None = None, class_folders: str | None = None) -> Listing:
    """List the images without opening them. The key of a `DataError` is the file or folder at fault.

    Class folders may have subfolders. If they are directly in `root`, the share `held_out` of each is for validation.
    """
    listing, _ = with_classes(unsplit(root, held_out), root, class_folders)
    return listing.holding_out(held_images(root, listing, held_out))


def with_classes(listing: Listing, root: Path, class_folders: str | None) -> tuple[Listing, np.ndarray]:
    """Label the images by the chosen folders. Return their listing, and the number that each had before.

    Without a choice, the outer folders are the classes, unless they have the same inner ones.
    """
    if class_folders == "outer":
        return listing, np.arange(listing.size)
    train, val = _inner_names(listing, root)
    if class_folders is None:
        _refuse_shared(listing, train, root)
        return listing, np.arange(listing.size)
    classes = sorted(known := {*train} - {""})
    parts, orders = [], []
    for images, names, start in ((listing.train, train, 0), (listing.val, val, len(listing.train.labels))):
        if strays := [images.folders[at] for at in np.unique(images.folder) if names[at] not in known]:
            remedy = "move them into one, or leave dataset.class_folders out"
            raise DataError(strays[0], ..., "has images that are in no inner folder of the training classes", remedy)
        labels = np.searchsorted(classes, names).astype(np.int64)[images.folder]
        order = np.argsort(labels, kind="stable")
        parts.append(Images(images.folders, images.folder, images.names, labels).where(order))
        orders.append(start + order)
    return Listing(classes, *parts), np.concatenate(orders)


def _inner_names(listing: Listing, root: Path) -> tuple[list[str], list[str]]:
    """Name each folder of training and of validation images by its inner folder, or by "" if it lies in none.

    A level with only one name is skipped, as in <site>/images/<class>/.
    """
    start = 2 if len(listing.val.labels) else 1  # train/<site>/ or <site>/
    train, val = (
        [normalize("NFC", os.path.relpath(root / folder, root)).split("/")[start:] for folder in part.folders]
        for part in (listing.train, listing.val)
    )
    levels = range(max(map(len, train)))
    level = next((at for at in levels if len({each[at] for each in train if each[at:]}) > 1), len(levels))
    return ["".join(each[level : level + 1]) for each in train], ["".join(each[level : level + 1]) for each in val]


def _refuse_shared(listing: Listing, names: list[str], root: Path) -> None:
    outer: dict[str, set[int]] = defaultdict(set)
    folders, first, counts = np.unique(listing.train.folder, return_index=True, return_counts=True)
    for folder, label in zip(folders.tolist(), listing.train.labels[first].tolist(), strict=True):
        outer[names[folder]].add(label)
    shared = {name for name, labels in outer.items() if name and len(labels) > 1}
    if 4 * sum(count for at, count in zip(folders, counts, strict=True) if names[at] in shared) > counts.sum():
        sites, inner = (", ".join(each[:3]) + ", ..." * (len(each) > 3) for each in (listing.classes, sorted(shared)))
        problem = f"has folders ({sites}) with the same folders inside ({inner}), and either could be the classes"
        remedy = (
            "add dataset.class_folders=inner for <site>/<class>/, or dataset.class_folders=outer for <class>/<any>/"
        )
        raise DataError(root, ..., problem, remedy)


def unsplit(root: Path, held_out: float | None = None) -> Listing:
    """List the images, but hold none out yet. If `root` has no val/ folder, all are training images."""
    train, val = root / "train", root / "val"
    try:
        if _is_flat(root):
            classes = _class_folders(root)
            images = _gathered(root, [*classes], _by_folder(classes))
            for name, size in zip(classes, np.bincount(images.labels), strict=True):
                if size < 2:
                    remedy = "a class needs one to train on and one to hold out"
                    raise DataError(classes[name], ..., "has only one image", remedy)
            return Listing([*classes], images, images.where(np.zeros(len(images.labels), dtype=bool)))
        if held_out is not None and val.is_dir():
            raise _already_split(root, held_out)
        classes, val_classes = _class_folders(train), _class_folders(val)
        names = [*classes]
        if len(names) < 2:
            problem = f"has only one class, {names[0]}, but needs at least two" if names else "has no class folders"
            raise DataError(train, ..., problem, LAYOUT)
        is_sorted = val_classes.keys() & classes.keys() or len(val_classes) > 1
        rows = _by_folder(_matched(val, val_classes, classes)) if is_sorted else _by_label_file(val, names)
        return Listing(names, _gathered(train, names, _by_folder(classes)), _gathered(val, names, rows))
    except OSError as error:
        problem = f"cannot be read ({error.strerror})"
        raise DataError(error.filename, ..., problem, "make it readable, or delete it") from error


def _is_flat(root: Path) -> bool:
    """Return whether the folders in `root` are classes rather than splits. One class may be named "train"."""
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


def held_images(root: Path, listing: Listing, held_out: float | None) -> np.ndarray | None:
    """Return a mask of the training images to hold out, or None if there are validation images already.

    A hash of the file names picks the same share of each class for every seed and machine.
    """
    classes, images, val = listing
    if len(val.labels):
        if held_out is not None:
            raise _already_split(root, held_out)
        return None
    share = held_out or HELD_OUT
    names = (normalize("NFC", os.fsdecode(name)).encode(errors="replace") for name in images.names)
    keys = np.array([hashlib.sha256(name).digest() for name in names])
    held, start = np.zeros(len(keys), dtype=bool), 0
    for size in np.bincount(images.labels).tolist():
        count = min(max(1, round(share * size)), size - 1)
        held[start + np.argsort(keys[start : start + size], kind="stable")[:count]] = True
        start += size
    sizes = f"training on {(~held).sum():,} images and holding out {held.sum():,} for evaluation"
    note(f"{root} has {len(classes)} classes and no val/ folder: {sizes} (dataset.held_out={share} of each class)")
    return held


def _already_split(root: Path, held_out: float) -> DataError:
    return DataError(root / "val", ..., "is already the validation set", f"leave out dataset.held_out={held_out}")


def _class_folders(part: Path) -> dict[str, str]:
    """Return the folder of each class, sorted by name. Names are normalised, as macOS encodes accents differently."""
    if not part.is_dir():
        raise _missing(part)
    with os.scandir(part) as entries:
        found = {normalize("NFC", each.name): each for each in entries if not _is_clutter(each.name)}
    names = sorted(name for name, each in found.items() if each.is_dir())
    for name, each in sorted(found.items()):
        if each.is_symlink() and not Path(each.path).exists():
            raise DataError(each.path, ..., "is a broken link", "fix or delete it")
        copied = COPY.fullmatch(name)
        if each.is_dir() and copied and copied[1] != name and copied[1] in names:
            remedy = "delete it, or rename it if it really is a separate class"
            raise DataError(each.path, ..., f"looks like a copy of the class {copied[1]}", remedy)
    loose = [name for name, each in found.items() if name.lower().endswith(ENDINGS) and each.is_file()]
    if names and loose:
        note(f"{part}: ignoring images that are not in a class folder, such as {loose[0]} ({len(loose)} in all)")
    return {name: found[name].path for name in names}


def _missing(part: Path) -> DataError:
    """Return the error for a missing train/ or val/ folder, with our best guess at what the user meant."""
    root = part.parent
    if root.is_file():
        return DataError(root, ..., "is a file, not a folder", "unpack it, and set dataset.root to the new folder")
    if not root.exists() and Path(f"{root}.packed").is_file():
        return DataError(root, ..., "does not exist", f"did you mean dataset.root={root}.packed?")
    if not root.exists():
        similar = get_close_matches(root.name, [each.name for each in root.parent.glob("*") if each.is_dir()])
        remedy = f"did you mean {root.with_name(similar[0])}?" if similar else LAYOUT
        return DataError(root, ..., "does not exist", remedy)
    near, level = [*root.parents[:2]], [root] if root.is_dir() else []
    for _ in range(3):
        level = [folder for above in level for folder in _folders(above)][:50]
        near += level
    if both := next(filter(_has_both, near), None):
        return DataError(root, ..., f"has no {part.name}/ folder", f"did you mean dataset.root={both}?")
    names = sorted(each.name for each in root.glob("*") if not _is_clutter(each.name))
    content = f"(it contains {', '.join(names[:6]) or 'nothing'}{', ...' if names[6:] else ''})"
    if (root / "train").is_dir():
        remedy = "put validation images in val/<class>/, or add /train to dataset.root to hold out part of train/"
        return DataError(root, ..., f"has train/ but no val/ folder {content}", remedy)
    folders = _folders(root)
    problem = "no train/ folder" if folders[1:] else "only one class folder" if folders else "no class folders"
    return DataError(root, ..., f"has {problem} {content}", LAYOUT)


def _folders(above: Path) -> list[Path]:
    with os.scandir(above) as entries:
        return sorted(Path(each.path) for each in entries if each.is_dir() and not _is_clutter(each.name))


def _is_clutter(name: str) -> bool:
    return name.startswith(".") or name.lower() in CLUTTER


def _matched(val: Path, found: dict[str, str], classes: dict[str, str]) -> dict[str, str]:
    """Return the val/ folder of each class in train/, ignoring upper and lower case if necessary."""
    if found.keys() == classes.keys():
        return found
    caseless = {name.casefold(): path for name, path in found.items()}
    if len(caseless) == len(found) and sorted(caseless) == sorted(map(str.casefold, classes)):
        return {name: caseless[name.casefold()] for name in classes}
    unmatched = {"train/": classes.keys() - found.keys(), "val/": found.keys() - classes.keys()}
    details = "; ".join(f"only {part} has {', '.join(sorted(names)[:4])}" for part, names in unmatched.items() if names)
    raise DataError(val, ..., f"must have the same class folders as train/ ({details})", "add, rename or delete them")


def _by_folder(folders: dict[str, str]) -> list[Row]:
    return [(label, *below) for label, top in enumerate(folders.values()) for below in _images_below(top)]


def _by_label_file(part: Path, classes: list[str]) -> list[Row]:
    """Label unsorted images from a published label file. Skip the classes that train/ does not have."""
    below = _images_below(str(part))
    if not below:
        raise DataError(part, ..., "has neither class folders nor images", LAYOUT)
    path, class_of = published_labels(part)
    numbers = {name: number for number, name in enumerate(classes)}
    rows: dict[tuple[int, str], list[str]] = {}
    for folder, names in below:
        for name in names:
            class_name = class_of.get(name.rpartition(".")[0])
            if class_name is None:
                raise DataError(f"{folder}/{name}", ..., f"has no label in {path}", "add it there, or delete it")
            if class_name in numbers:
                rows.setdefault((numbers[class_name], folder), []).append(name)
    note(f"{part} has no class folders, so its labels are read from {path}")
    return [(*key, names) for key, names in sorted(rows.items())]


def _images_below(top: str) -> list[tuple[str, list[str]]]:
    """Return every folder in or below `top` that has images, with their names. Both are sorted."""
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
                    raise DataError(entry.path, ..., "has an unsupported image format", "convert it to JPEG or PNG")
                elif entry.is_dir() and name.lower() not in CLUTTER and not _is_circular_link(entry):
                    left.append(entry.path)
        if names:
            found.append((here, sorted(names)))
    return sorted(found)


def _is_circular_link(entry: os.DirEntry[str]) -> bool:
    """Return whether the entry is a link to one of its own parent folders."""
    return entry.is_symlink() and Path(entry.path).resolve() in Path(entry.path).parent.resolve().joinpath("_").parents


def _gathered(part: Path, classes: list[str], rows: list[Row]) -> Images:
    full = {label for label, _, _ in rows}
    if empty := [name for label, name in enumerate(classes) if label not in full]:
        others = f" (also empty: {', '.join(empty[1:4])})" if empty[1:] else ""
        raise DataError(part / empty[0], ..., f"has no images{others}", "add images of this class, or delete it")
    counts = [len(names) for _, _, names in rows]
    return Images(
        [folder for _, folder, _ in rows],
        np.repeat(np.arange(len(rows), dtype=np.int32), counts),
        np.array([os.fsencode(name) for _, _, names in rows for name in names]),
        np.repeat(np.array([label for label, _, _ in rows], dtype=np.int64), counts),
    )
