"""A packed file has the images of its folder, survives interruptions, and is refused if it is damaged or outdated."""

import errno
import os
import shutil
import struct
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from PIL import Image
from refusals import refused

from distsgd.runner.data import files, packing
from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.data.packed import HEADER, MAGIC, RECORD, Pack, unfinished
from distsgd.runner.data.packing import Packer
from distsgd.runner.data.sampling import GlobalBatches
from distsgd.runner.errors import DataError
from distsgd.runner.machine.locks import lock

pytestmark = pytest.mark.usefixtures("one_thread")

SIZES = [(40, 30), (24, 50), (20, 20), (9, 14), (33, 33), (16, 60)]  # the packed size is 20
LAYOUTS = {
    "split": ("train/a", "train/b", "val/a", "val/b"),
    "flat": ("a", "b", "c"),
    "nested": ("train/é b/x", "train/é b/y", "train/c", "val/é b", "val/C"),
    "label file": ("train/a", "train/b", "val/images"),
}


@pytest.fixture(autouse=True)
def notes(monkeypatch):
    monkeypatch.setattr(files, "notes", told := {})
    return told


def make(root, layout="split"):
    random = np.random.default_rng(0)
    for folder in LAYOUTS[layout]:
        (root / folder).mkdir(parents=True)
        for number, size in enumerate(SIZES):
            colours = Image.fromarray(random.integers(0, 256, (2, 2, 3), np.uint8))
            colours.resize(size).save(root / folder / f"{number}.{'png' if number % 2 else 'jpg'}")
    if layout == "label file":
        (root / "val/val_annotations.txt").write_text("".join(f"{n}.jpg\t{'ba'[n % 2]}\n" for n in range(6)))
    return root


@pytest.fixture
def root(tmp_path):
    return make(tmp_path / "images")


def packer(root, size=20, decoded=False, **more):
    return Packer(root, root.with_suffix(".packed"), size, decoded, **more)


def pack(root, *settings, **more):
    (made := packer(root, *settings, **more)).write()
    return made.path


def opened(root, **settings):
    return imagenet(root=str(root), **{"crop": 16, "resize": 20, "loader_processes": 0} | settings)


def everything(root, **settings):
    """Return the pixels and labels of two epochs and of the test set."""
    data = opened(root, **settings)
    data.finish = lambda *batch: batch
    batches = data.batches(GlobalBatches(data.train_labels, 0, 1, data.train_size), 0, seed=1)
    found = [batches(0), batches(1), *data.test_batches(5)]
    batches.close()
    return [torch.cat(each) for each in zip(*found, strict=True)]


def same(one, other):
    return all(map(torch.equal, one, other))


def flip_a_bit(path, at):
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)


@pytest.mark.parametrize("decoded", [False, True])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_without_scaling_the_batches_are_those_of_the_folder(layout, decoded, tmp_path):
    path = pack(root := make(tmp_path / "images", layout), 100, decoded)
    for held_out in (None, 0.5) if layout == "flat" else (None,):
        assert same(everything(path, held_out=held_out), everything(root, held_out=held_out))


def test_large_images_are_scaled_and_small_ones_are_kept(root):
    decoded, encoded = Pack(pack(root, 20, True)), Pack(path := pack(root))
    sizes = [(26, 20), (20, 41), (20, 20), (9, 14), (20, 20), (16, 60)]
    for number, (size, original) in enumerate(zip(sizes, sorted(root.glob("train/a/*")), strict=True)):
        with Image.open(original) as image:
            expected = np.asarray(image.resize(size, Image.Resampling.LANCZOS), int)
        assert np.array_equal(decoded.pixels(number), expected)
        assert np.abs(encoded.pixels(number) - expected).mean() < 4
    assert Pack(path).content(3) == (root / "train/a/3.png").read_bytes()


@pytest.mark.multiproc
@pytest.mark.parametrize("decoded", [False, True])
def test_loader_processes_change_nothing(root, decoded):
    path = pack(root, 20, decoded)
    assert same(everything(path, loader_processes=2), everything(path))


@pytest.mark.multiproc
def test_a_loader_refuses_a_file_that_was_replaced(root):
    data = opened(path := pack(root), loader_processes=1)
    pack(root, 30)
    with refused(path, kind=DataError):
        list(data.test_batches(20))


def test_the_fingerprint_follows_the_pixels_and_the_split(tmp_path):
    root, copy = make(tmp_path / "images", "flat"), make(tmp_path / "copy", "flat")
    found = [opened(pack(root, *settings)).fingerprint() for settings in [(20, True), (24, False), (20, False)]]
    assert opened(pack(copy)).fingerprint() == found[-1]
    shutil.copy(copy / "a/0.jpg", copy / "b/0.jpg")
    others = opened(pack(copy)), opened(root), opened(pack(root), held_out=0.5)
    assert len({*found, *(each.fingerprint() for each in others)}) == 6


def test_the_file_works_without_its_folder_and_under_any_name(root, notes):
    expected = everything(path := pack(root))
    shutil.rmtree(root / "val")
    assert same(everything(path), expected)
    assert any(str(root) in each for each in notes)
    shutil.rmtree(root)
    with refused("dataset.root", root, mentions=[path], kind=DataError):
        opened(root)
    assert same(everything(path.rename(path.with_name("other.bin"))), expected)


CHANGES = {
    "added": lambda root: shutil.copy(root / "val/a/0.jpg", root / "val/a/9.jpg"),
    "deleted": lambda root: (root / "train/b/1.png").unlink(),
    "renamed": lambda root: (root / "val/b/5.png").rename(root / "val/b/6.png"),
    "relabelled": lambda root: (root / "train/a/5.png").rename(root / "train/b/-.png"),
    "edited": lambda root: shutil.copy(root / "val/a/0.jpg", root / "val/b/0.jpg"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_an_outdated_file_is_refused_until_it_is_packed_again(root, change):
    path = pack(root, 100)
    CHANGES[change](root)
    with refused("dataset.root", path, mentions=f"experiments pack {root} --size=100", kind=DataError):
        opened(path)
    assert packer(root, 100).why_outdated()
    assert same(everything(pack(root, 100)), everything(root))


def test_a_copy_of_both_is_up_to_date_and_other_settings_are_not(root, tmp_path):
    path = pack(root)
    copy = shutil.copytree(root, tmp_path / "elsewhere/images", copy_function=shutil.copy)
    os.utime(copy / "train/a/0.jpg", (0, 0))
    opened(shutil.copy(path, copy.parent))
    assert packer(copy).why_outdated() is None
    assert packer(copy, 21).why_outdated()
    assert packer(copy, decoded=True).why_outdated()


@pytest.mark.parametrize("decoded", [False, True])
def test_any_cut_and_any_wrong_bit_is_noticed(root, decoded):
    whole = (path := pack(root, 20, decoded)).read_bytes()
    first = HEADER.size
    for at in (0, 16, 20, 24, first + 8, first + RECORD.size + 9, len(whole) - 200, *range(-48, 0, 8)):
        for damage in (flip_a_bit, lambda path, at: path.write_bytes(whole[:at])):
            path.write_bytes(whole)
            damage(path, at)
            with refused("dataset.root", path, kind=DataError):
                opened(path)
            assert at == 0 or packer(root, 20, decoded).why_outdated()


def test_a_newer_format_is_refused(root):
    path = pack(root)
    path.write_bytes(MAGIC + struct.pack("<I", 2) + path.read_bytes()[20:])
    with refused("dataset.root", path, mentions=("version 2", "version 1"), kind=DataError):
        opened(path)


def test_settings_that_the_file_cannot_serve_are_refused(root):
    path = pack(root)
    with refused("dataset.root", path, mentions=("dataset.resize=21", "--size=21"), kind=DataError):
        opened(path, resize=21)
    with refused("dataset.root", path, mentions="dataset.held_out=0.2", kind=DataError):
        opened(path, held_out=0.2)
    with refused("dataset.reader", "pillow"):
        opened(path, reader="pillow")
    opened(pack(root, 100), crop=120, resize=128)  # no image was scaled down


def stopping(error, at=10):
    def progress(_, done, __):
        if done == at:
            raise error

    return progress


def test_packing_goes_on_after_a_stop_at_any_byte(root):
    whole = (path := pack(root)).read_bytes()
    offsets = Pack(path).offsets.tolist()
    for end in (0, 5, offsets[0], offsets[7] + 3, offsets[7] + 50, offsets[8], offsets[-1] + 9, len(whole)):
        for rest in (b"", bytes(999)):  # after a power cut, a file may end in zeros
            path.unlink()
            unfinished(path).write_bytes(whole[:end] + rest)
            calls = []
            assert pack(root, progress=lambda *call, calls=calls: calls.append(call[0])).read_bytes() == whole
            assert calls.count("packing") == sum(offset > end for offset in offsets[1:])
    assert {*root.parent.iterdir()} == {root, path}


def test_an_interrupted_file_is_refused_and_keeps_no_outdated_image(root):
    with pytest.raises(KeyboardInterrupt):
        pack(root, 100, progress=stopping(KeyboardInterrupt))
    with refused("dataset.root", mentions="unfinished", kind=DataError):
        opened(root.with_suffix(".packed"))
    (root / "train/a/2.jpg").unlink()
    assert same(everything(pack(root, 100)), everything(root))


def test_a_full_disk_leaves_the_old_file_alone(root, monkeypatch):
    old = (path := pack(root)).read_bytes()
    with refused(path, mentions=("No space", "--output"), kind=DataError):
        pack(root, 30, progress=stopping(OSError(errno.ENOSPC, "No space left on device")))
    monkeypatch.setattr(packing, "CHUNK", 1)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=10**9, free=100))
    with refused(path, mentions=("MB", "--output"), kind=DataError):
        pack(root, 30)
    assert path.read_bytes() == old


def test_a_damaged_image_is_named(root):
    (root / "val/a/0.jpg").write_bytes(b"<html>")
    with refused("dataset.root", mentions=[root / "val/a/0.jpg"], kind=DataError):
        pack(root)


def test_a_second_packer_and_a_foreign_file_are_refused(root):
    path = root.with_suffix(".packed")
    with lock(path), refused(path, mentions="another", kind=DataError):
        pack(root)
    path.write_text("my notes")
    with refused(path, mentions="--output", kind=DataError):
        pack(root)
