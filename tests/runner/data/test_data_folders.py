"""Test how classes and their images are found in untidy folders, and how problems are reported."""

import errno
import os
import shutil
from pathlib import Path

import numpy as np
import pytest
from refusals import refused
from scipy.io import savemat

from distsgd.runner.data import files
from distsgd.runner.data.folders import listed
from distsgd.runner.errors import DataError

LABELS = {"train": [0, 0, 0, 1, 1, 1], "val": [0, 0, 1, 1]}


@pytest.fixture
def root(tmp_path):
    """Two classes, three images each to train and two to validate, numbered; no file is opened."""
    for part, count, number in (("train", 3, 11), ("val", 2, 1)):
        for name in ("dark", "light"):
            (tmp_path / "images" / part / name).mkdir(parents=True)
            for _ in range(count):
                (tmp_path / "images" / part / name / f"ILSVRC2012_val_{number:08d}.JPEG").touch()
                number += 1
    return tmp_path / "images"


def in_both(change):
    def changes(root):
        for part in ("train", "val"):
            change(root / part)

    return changes


def clutter(part):
    """Add the files and folders that Jupyter, network storage, macOS, Windows and file systems create."""
    for name in (".ipynb_checkpoints", "@eaDir", "__MACOSX", "lost+found", ".git"):
        for folder in (part / name, part / "dark" / name):
            folder.mkdir()
            (folder / "0-checkpoint.JPEG").touch()
    for name in ("._0.JPEG", "Thumbs.db", ".DS_Store", "desktop.ini"):
        (part / name).touch()
        (part / "dark" / name).touch()


def deeper(part):
    for folder in part.iterdir():
        shutil.move(folder, part / "_")
        shutil.move(part / "_", folder / "images")


def linked(part):
    for folder in list(part.iterdir()):
        shutil.move(folder, part.parent / f"{part.name}-{folder.name}")
        folder.symlink_to(part.parent / f"{part.name}-{folder.name}")


def endings(part):
    for place, name in enumerate(sorted((part / "dark").iterdir())):
        name.rename(name.with_suffix((".jfif", ".TIF", ".Gif")[place]))


@pytest.mark.parametrize(
    "change",
    [
        lambda root: None,
        in_both(clutter),
        in_both(deeper),
        lambda root: deeper(root / "train"),
        in_both(linked),
        in_both(endings),
        lambda root: (root / "train/dark/up").symlink_to(root / "train"),
        lambda root: (root / "val/dark").rename(root / "val/Dark"),
    ],
    ids=["clean", "clutter", "deeper", "deeper in one", "linked", "endings", "linked in a circle", "capitals"],
)
def test_what_holds_the_same_images_is_read_alike(change, root):
    change(root)
    found = listed(root)
    assert found.classes == ["dark", "light"]
    for part, images in (("train", found.train), ("val", found.val)):
        assert images.labels.tolist() == LABELS[part]
        paths = [Path(images.path(number)) for number in range(len(images.labels))]
        assert all(path.exists() for path in paths)
        assert [path.stem for path in paths] == sorted(path.stem for path in paths)


def test_accents_are_the_same_however_they_are_encoded(root):
    """An accented letter may be one character, or a letter and a combining accent, as on macOS."""
    (root / "train/dark").rename(root / "train/caf\u00e9")
    (root / "val/dark").rename(root / "val/cafe\u0301")
    found = listed(root)
    assert found.classes == ["caf\u00e9", "light"]
    assert found.val.labels.tolist() == LABELS["val"]


COPIES = (
    *("dark (1)", "dark - Copy", "dark - Copy (2)", "dark copy 2", "dark (copy)", "Copy of dark", "dark - Kopie"),
    *("Kopie von dark", "Copie de dark", "dark (3e copie)", "dark — копия", "dark - 副本", "dark - コピー (2)"),
)


@pytest.mark.parametrize("name", [*COPIES, "dark (Ann's conflicted copy 2024-01-02)"])
def test_a_copied_folder_is_no_class(name, root):
    in_both(lambda part: shutil.copytree(part / "dark", part / name))(root)
    with refused(root / "train" / name, mentions=("copy", "dark"), kind=DataError):
        listed(root)


def test_images_beside_the_folders_of_classes_are_told(root, monkeypatch):
    monkeypatch.setattr(files, "notes", told := {})
    shutil.copy(next((root / "train/dark").iterdir()), root / "train/loose.png")
    listed(root)
    (note,) = told
    assert all(fact in note for fact in (f"{root}/train:", "loose.png", "(1 "))


def test_a_class_may_be_called_almost_like_another(root):
    in_both(lambda part: shutil.copytree(part / "dark", part / "dark (blue)"))(root)
    assert listed(root).classes == ["dark", "dark (blue)", "light"]


@pytest.mark.parametrize(
    ("change", "path", "facts"),
    [
        (in_both(lambda part: (part / "odd").mkdir()), "train/odd", ("no images", "delete")),
        (lambda root: [f.unlink() for f in (root / "val/dark").iterdir()], "val/dark", "no images"),
        (lambda root: (root / "val/dark").rename(root / "val/black"), "val", ("val/ has black", "train/ has dark")),
        (lambda root: (root / "val").rename(root / "valid"), ".", ("no val/", "train, valid")),
        (lambda root: (root / "train/odd").symlink_to(root / "gone"), "train/odd", "link"),
        (lambda root: (root / "train/dark/0.HEIC").touch(), "train/dark/0.HEIC", "JPEG"),
        (lambda root: shutil.rmtree(root / "train/dark"), "train", ("one class", "light")),
    ],
    ids=["empty", "empty in val", "other name", "other part", "broken link", "kind", "one"],
)
def test_what_is_no_folder_of_classes_is_refused_with_what_to_do(change, path, facts, root):
    change(root)
    with refused(root / path, mentions=facts, kind=DataError) as caught:
        listed(root)
    assert len(str(caught.value).splitlines()) == 1


@pytest.mark.parametrize(
    "named", ["images/train", "images/train/dark", "."], ids=["too deep", "far too deep", "too high"]
)
def test_a_root_beside_the_right_one_is_told_which_is(named, root):
    with refused(root.parent / named, mentions=f"dataset.root={root}?", kind=DataError):
        listed(root.parent / named)


@pytest.mark.parametrize(("image", "fact"), [("a.png", "no class folders"), ("cats/a.png", "only one class")])
def test_images_without_two_class_folders_are_refused_with_the_layout(image, fact, tmp_path):
    (tmp_path / image).parent.mkdir(exist_ok=True)
    (tmp_path / image).touch()
    with refused(tmp_path, mentions=(fact, "<class>/"), kind=DataError):
        listed(tmp_path)


def test_an_archive_in_place_of_the_folder_is_to_be_unpacked(root):
    packed = shutil.make_archive(root.parent / "packed", "zip", root)
    with refused(packed, mentions=("unpack", "dataset.root"), kind=DataError):
        listed(Path(packed))


def test_a_folder_that_may_not_be_read_is_named(root, monkeypatch):
    scan = os.scandir

    def refuse(path):  # chmod would not stop root
        if str(path).endswith("odd"):
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return scan(path)

    in_both(lambda part: (part / "odd").mkdir())(root)
    monkeypatch.setattr(os, "scandir", refuse)
    with refused(root / "val/odd", mentions="Permission denied", kind=DataError):
        listed(root)


def flat(root, inside="."):
    """Move all validation images into one folder, and return the class of each by name."""
    there = {image: image.parent.name for image in sorted((root / "val").glob("*/*"))}
    (root / "val" / inside).mkdir(exist_ok=True)
    for image in there:
        image.rename(root / "val" / inside / image.name)
    for name in ("dark", "light"):
        (root / "val" / name).rmdir()
    return {image.stem: name for image, name in there.items()}


def tiny(root):
    """Write a label file like Tiny ImageNet's."""
    lines = [f"{stem}.JPEG\t{name}\t0\t32\t44\t62\n" for stem, name in flat(root, "images").items()]
    (root / "val/val_annotations.txt").write_text("".join(lines))


def kaggle(root):
    """Write Kaggle's label file, which is three folders up."""
    lines = [f"{stem},{name} 85 1 499 272 \r\n" for stem, name in flat(root).items()]
    (root.parent / "LOC_val_solution.csv").write_text("ImageId,PredictionString\r\n" + "".join(lines), newline="")


def devkit(root):
    """Write the devkit's files: a class number for each image, and a MATLAB file with the class names."""
    folder = root / "ILSVRC2012_devkit_t12/data"
    folder.mkdir(parents=True)
    number = {"light": 1, "dark": 2}
    (folder / "ILSVRC2012_validation_ground_truth.txt").write_text(
        "".join(f"{number[name]}\n" for name in flat(root).values())
    )
    synsets = np.array([(1, "light"), (2, "dark")], dtype=[("ILSVRC2012_ID", "O"), ("WNID", "O")])
    savemat(folder / "meta.mat", {"synsets": synsets})


@pytest.mark.parametrize("published", [tiny, kaggle, devkit])
def test_validation_images_in_one_folder_are_sorted_by_the_published_list(published, root):
    files.notes.clear()
    published(root)
    found = listed(root)
    assert found.val.labels.tolist() == LABELS["val"]
    assert [Path(found.val.path(n)).stem for n in range(4)] == [f"ILSVRC2012_val_{n:08d}" for n in range(1, 5)]
    (note,) = files.notes
    assert f"labels are read from {root.parent}" in note


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("ImageId;PredictionString", "{};{} 1 2"),
        ("sep=\t\nLabels\n\nimage id\tprediction string", "{}\t{} 1 2\n\t"),
        ('"","PredictionString", "ImageId"', '"7","{1} 1 2", "{0}"'),
        ("file,class", "{},{}"),
    ],
)
def test_kaggles_list_may_come_from_a_spreadsheet(header, row, root):
    lines = [header, *(row.format(*each) for each in flat(root).items())]
    (root / "LOC_val_solution.csv").write_text("\n".join(lines))
    assert listed(root).val.labels.tolist() == LABELS["val"]


def test_without_a_list_it_is_said_which_would_do(root):
    flat(root)
    with refused(root / "val", mentions=("val/<class>/", "LOC_val_solution.csv", "meta.mat"), kind=DataError):
        listed(root)


def test_an_image_that_is_not_in_the_list_is_named(root):
    tiny(root)
    (root / "val/images/new.JPEG").touch()
    with refused(root / "val/images/new.JPEG", mentions="val_annotations.txt", kind=DataError):
        listed(root)


def test_a_list_that_is_none_is_named(root):
    flat(root)
    (root / "LOC_val_solution.csv").write_text("ImageId\nILSVRC2012_val_00000001\n")
    with refused(root / "LOC_val_solution.csv", kind=DataError):
        listed(root)
