"""Every common type of image file is either read correctly or refused with a remedy."""

import numpy as np
import pytest
from PIL import Image
from refusals import refused

from distsgd.runner.data import files
from distsgd.runner.data.pictures import TRIED_BYTES, read, try_some
from distsgd.runner.errors import DataError

STREAM = np.random.default_rng(0)
GREY = STREAM.integers(0, 256, (9, 7), np.uint8)
COLOUR = STREAM.integers(0, 256, (9, 7, 3), np.uint8)
TURNED = Image.Exif()
TURNED[274] = 6
FEW = Image.fromarray(COLOUR).quantize(63)


def read_back(image, tmp_path, ending, **options):
    image.save(tmp_path / f"0{ending}", **options)
    found = read(str(tmp_path / f"0{ending}"))
    assert found.mode == "RGB"
    return np.asarray(found)


@pytest.mark.parametrize(
    ("pixels", "ending"),
    [
        (GREY, ".png"),
        (GREY.astype(np.uint16) * 257, ".png"),
        (GREY.astype(np.uint16) * 257, ".tif"),
        (GREY.astype(np.uint16) * 257, ".pgm"),
        (GREY.astype(np.int32), ".tif"),
        (GREY.astype(np.float32), ".tif"),
    ],
    ids=["8", "16 png", "16 tif", "16 pgm", "8 in 32", "8 in floats"],
)
def test_grey_values_of_any_width_are_the_same_picture(pixels, ending, tmp_path):
    found = read_back(Image.fromarray(pixels), tmp_path, ending)
    assert (found == GREY[..., None]).all()


@pytest.mark.parametrize("ending", [".png", ".tif", ".pgm"])
def test_a_dark_picture_of_16_bits_is_dark(ending, tmp_path):
    assert not read_back(Image.fromarray(GREY.astype(np.uint16)), tmp_path, ending).any()


@pytest.mark.parametrize(
    ("image", "ending", "options"),
    [
        (Image.fromarray(GREY > 127), ".png", {}),
        (Image.fromarray(GREY).convert("LA"), ".png", {}),
        (Image.fromarray(COLOUR).convert("RGBA"), ".png", {}),
        (Image.fromarray(COLOUR).convert("CMYK"), ".tif", {}),
        (FEW, ".png", {}),
        (FEW, ".png", {"transparency": bytes([255] * 63)}),
        (Image.fromarray(COLOUR), ".gif", {"save_all": True, "append_images": [Image.fromarray(255 - COLOUR)]}),
        (Image.fromarray(COLOUR), ".png", {"exif": TURNED}),
    ],
    ids=["1 bit", "alpha", "colour alpha", "cmyk", "palette", "opaque palette", "animated", "turned"],
)
def test_all_others_are_as_torchvision_has_them(image, ending, options, tmp_path):
    found = read_back(image, tmp_path, ending, **options)
    expected = image.convert("RGBA").convert("RGB") if image.mode == "P" else image.convert("RGB")
    assert np.array_equal(found, np.asarray(expected))


@pytest.mark.parametrize(
    ("content", "facts"),
    [
        (b"", ["format", "delete"]),
        (b"<html>404</html>", ["format"]),
        (GREY.astype(np.float32) / 255, ["white", "8 or 16 bits"]),
        (GREY.astype(np.int32) * 257, ["white"]),
        (b"P5 14000 14000 255\n", ["178,956,970 pixels", "scale"]),
    ],
    ids=["empty", "page", "0 to 1", "16 in 32", "huge"],
)
def test_what_cannot_be_read_is_named_in_a_line(content, facts, tmp_path):
    path = tmp_path / "0.tif"
    path.write_bytes(content) if isinstance(content, bytes) else Image.fromarray(content).save(path)
    with refused("dataset.root", mentions=(path, *facts), kind=DataError) as caught:
        read(str(path))
    assert len(str(caught.value).splitlines()) == 1


@pytest.mark.parametrize("ending", [".png", ".JPEG", ".webp"])
def test_a_damaged_file_is_named(ending, tmp_path):
    path = tmp_path / f"0{ending}"
    Image.fromarray(STREAM.integers(0, 256, (64, 64, 3), np.uint8)).save(path)
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])
    with refused("dataset.root", mentions=(path, "as an image"), kind=DataError):
        read(str(path))


@pytest.mark.parametrize(("scale", "is_told"), [(1, True), (16, True), (257, False)])
def test_dark_pictures_of_16_bits_alone_are_told(scale, is_told, tmp_path, monkeypatch):
    """A 16-bit file may use only 12 or 8 of its bits."""
    monkeypatch.setattr(files, "notes", told := {})
    Image.fromarray(GREY.astype(np.uint16) * scale).save(tmp_path / "0.png")
    try_some([str(tmp_path / "0.png")])
    assert any(f" {int(GREY.max()) * scale};" in each for each in told) is is_told


def test_of_many_files_some_are_tried(tmp_path):
    """Files are decoded in order until their total size reaches the limit."""
    paths = [tmp_path / f"{number}.png" for number in range(3)]
    for path in paths[:2]:
        Image.fromarray(GREY).save(path)
    paths[2].write_bytes(b"no image")
    names = [*map(str, paths)]
    try_some(names[:2])
    with refused("dataset.root", mentions=(paths[2], "as an image"), kind=DataError):
        try_some(names)
    with paths[1].open("ab") as file:
        file.truncate(TRIED_BYTES)
    try_some(names)
