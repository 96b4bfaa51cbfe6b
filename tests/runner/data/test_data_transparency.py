"""Every reader gives transparent pixels a background, and `experiments pack` names all images that need attention."""

import io
import os
import sys

import numpy as np
import pytest
from PIL import Image
from refusals import refused
from typer.testing import CliRunner

from distsgd.runner.data import complaints, decoding, files, packed, pictures
from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.data.packing import Packer
from distsgd.runner.errors import DataError
from distsgd.runner.experiments import app

pytestmark = pytest.mark.usefixtures("one_thread")

SHAPE = np.tri(16, dtype=bool)
ALPHA, BLACK = Image.fromarray(SHAPE).convert("L"), Image.new("L", (16, 16))
INDICES = Image.frombytes("P", (16, 16), SHAPE.astype(np.uint8).tobytes())
INDICES.putpalette([9, 9, 9, 0, 0, 0])
DRAWINGS = {  # all are a black triangle on a transparent background
    "RGBA.png": (Image.merge("RGBA", [BLACK, BLACK, BLACK, ALPHA]), {}),
    "RGBA.tif": (Image.merge("RGBA", [BLACK, BLACK, BLACK, ALPHA]), {}),
    "RGBA.webp": (Image.merge("RGBA", [BLACK, BLACK, BLACK, ALPHA]), {"lossless": True}),
    "LA.png": (Image.merge("LA", [BLACK, ALPHA]), {}),
    "palette.png": (INDICES, {"transparency": 0}),
    "palette.gif": (INDICES, {"transparency": 0}),
    "alphas.png": (INDICES, {"transparency": bytes([0, 255, 7])}),
    "RGB.png": (INDICES.convert("RGB"), {"transparency": (9, 9, 9)}),
    "L.png": (INDICES.convert("L"), {"transparency": 9}),
    "16.png": (Image.fromarray(np.where(SHAPE, 0, 999).astype(np.uint16)), {"transparency": 999}),
}


@pytest.fixture(autouse=True)
def notes():
    files.notes.clear()
    yield files.notes
    files.notes.clear()


def folder_of(tmp_path, image=DRAWINGS["RGBA.png"][0], ending="png"):
    for part in ("train/a", "train/b", "val/a", "val/b"):
        (tmp_path / "images" / part).mkdir(parents=True)
        image.save(tmp_path / "images" / part / f"0.{ending}")
    return tmp_path / "images"


def packer(root, size=16, decoded=False):
    return Packer(root, root.with_suffix(".packed"), size, decoded)


def opened(root, size=16, **settings):
    return imagenet(root=str(root), crop=size, resize=size, loader_processes=0, **settings)


def pack(root, *options):
    return CliRunner().invoke(app, ["pack", str(root), *options])


@pytest.mark.parametrize("name", DRAWINGS)
def test_transparent_pixels_are_grey(name, tmp_path):
    image, options = DRAWINGS[name]
    image.save(path := str(tmp_path / name), **options)
    for pixels in (np.asarray(pictures.read(path)), decoding.read(path)):
        assert (pixels == np.where(SHAPE, 0, 128)[..., None]).all()


def test_half_transparent_pixels_are_mixed_and_opaque_ones_keep_their_bits(tmp_path):
    pixels = np.random.default_rng(0).integers(0, 256, (16, 16, 4), np.uint8)
    pixels[SHAPE, 3] = 255
    Image.fromarray(pixels).save(tmp_path / "0.png")
    found, alpha = decoding.read(str(tmp_path / "0.png")), pixels[..., 3:] / 255
    assert np.array_equal(found[SHAPE], pixels[SHAPE, :3])
    assert np.abs(found - (alpha * pixels[..., :3] + (1 - alpha) * 128)).max() <= 1


@pytest.mark.parametrize("how", ["auto", "pillow", (16, False), (16, True), (8, False), (8, True)], ids=str)
def test_every_reader_shows_the_drawing_and_says_so(how, tmp_path, notes):
    root = folder_of(tmp_path)
    if isinstance(how, str):
        data = opened(root, reader=how)
    else:
        packer(root, *how).write()
        data = opened(root.with_suffix(".packed"), how[0])
    [(images, _)] = data.test_batches(2)
    assert images[0, 0, 0, -1] - images[0, 0, -1, 0] > 2
    assert data.corrections == (("transparency",) if how in ("auto", "pillow", (16, False)) else ())
    assert any("transparent" in each for each in notes)


def test_an_opaque_alpha_channel_keeps_the_identity(tmp_path, notes):
    assert opened(folder_of(tmp_path, INDICES.convert("RGBA"))).corrections == ()
    assert not notes


@pytest.mark.parametrize("decoded", [False, True])
def test_a_file_from_before_the_background_opens_and_is_packed_again_if_needed(decoded, tmp_path, monkeypatch, notes):
    root, index_of = folder_of(tmp_path), packed.index_of
    with monkeypatch.context() as earlier:
        earlier.setattr(pictures, "_opacity", lambda _: None)
        earlier.setattr(packed, "index_of", lambda *given, source, findings: index_of(*given, source=source))
        packer(root, 16, decoded).write()
    path = root.with_suffix(".packed")
    opened(path)
    assert any("experiments pack" in each for each in notes) or not decoded
    assert bool(packer(root, 16, decoded).why_outdated()) is decoded
    packed.unfinished(path).write_bytes(path.read_bytes())
    packer(root, 16, decoded).write()
    assert packed.Pack(path).pixels(0).max() == 128


def test_dark_images_are_pointed_out_when_packing_and_in_a_run_without_the_folder(tmp_path, notes):
    root = folder_of(tmp_path, Image.fromarray(SHAPE.astype(np.uint16) * 1023))
    assert all("1023" in pack(root, "--decoded").stderr for _ in range(2))
    root.rename(tmp_path / "gone")
    opened(root.with_suffix(".packed"))
    assert any("1023" in each for each in notes)


def test_all_damaged_images_are_named_and_packing_goes_on_without_them(tmp_path):
    root = folder_of(tmp_path)
    damaged = [root / name for name in ("train/a/1.jpg", "train/b/1.png", "val/b/1.png")]
    for path in damaged:
        path.write_text("<html>")
    with refused("dataset.root", mentions=damaged, kind=DataError):
        packer(root).write()
    assert not root.with_suffix(".packed").exists()
    for path in damaged:
        path.unlink()
    assert pack(root).exit_code == 0


def test_the_complaints_of_libjpeg_name_their_file(tmp_path, capfd):
    root = folder_of(tmp_path, ALPHA, "jpg")
    ALPHA.save(file := io.BytesIO(), "JPEG")
    damaged = [root / "train/a/1.jpg", root / "val/b/1.jpg"]
    for path in damaged:
        path.write_bytes(file.getvalue().replace(b"\xff\xda", b"stray\xff\xda"))
    done = pack(root)
    assert done.exit_code == 0
    assert [line.split()[0] for line in done.stderr.splitlines() if "Corrupt JPEG" in line] == [*map(str, damaged)]
    assert not capfd.readouterr().err


def test_other_output_is_not_lost(capfd, monkeypatch):
    with os.fdopen(2, "w", closefd=False) as stderr:
        monkeypatch.setattr(sys, "stderr", stderr)
        with complaints.listening():
            os.write(2, b"from C\n")
            print("progress", file=sys.stderr)
            assert capfd.readouterr().err == "progress\n"
        monkeypatch.undo()
    assert capfd.readouterr().err == "from C\n"
