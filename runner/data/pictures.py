"""Decode image files."""

import io
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from distsgd.runner.data.files import bad_file, note
from distsgd.runner.errors import DataError

if TYPE_CHECKING:
    from PIL import Image

ENDINGS = (
    *(".jpg", ".jpeg", ".png", ".ppm", ".bmp", ".pgm", ".tif", ".tiff", ".webp"),  # torchvision's
    *(".jfif", ".jpe", ".gif", ".apng", ".pbm", ".pnm", ".dib", ".tga", ".jp2", ".avif"),
)
OTHERS = (".heic", ".heif", ".jxl", ".svg", ".dng", ".cr2", ".cr3", ".nef", ".arw")  # Pillow cannot read these
TRIED_BYTES = 1 << 23
BACKGROUND = (128, 128, 128)  # of transparent pixels. Both black and white drawings show on grey
REPLACE = "replace or delete it"


def read(path: str, content: bytes | None = None) -> "Image.Image":
    """Return an image in 8-bit RGB. `content` holds the file's bytes, if the caller has read them already.

    Like torchvision, this takes the first frame of an animation, and ignores the EXIF orientation.
    Unlike torchvision, it scales 16-bit images to 8 bits, and gives transparent pixels a background.
    """
    from PIL import Image, UnidentifiedImageError

    remedy = REPLACE
    try:
        with Path(path).open("rb") if content is None else io.BytesIO(content) as file:
            image: Image.Image = Image.open(file)
            alpha = _opacity(image)
            if image.mode in ("I", "F") or image.mode.startswith("I;16"):
                has_16 = image.mode.startswith("I;16") or image.format in ("PNG", "PPM")  # these have no 32-bit form
                image = Image.fromarray(_in_8_bits(np.asarray(image), has_16))
            elif image.mode == "P" and "transparency" in image.info:
                image = image.convert("RGBA")  # Pillow warns about a direct conversion to RGB
            image = image.convert("RGB")
            return image if alpha is None else Image.composite(image, Image.new("RGB", image.size, BACKGROUND), alpha)
    except UnidentifiedImageError:
        why = "Pillow does not recognise its format"
    except Image.DecompressionBombError:
        why, remedy = f"more than {2 * (Image.MAX_IMAGE_PIXELS or 0):,} pixels", "scale it down"
    except _UnknownWhiteError as error:
        why, remedy = str(error), "save it with 8 or 16 bits per pixel"
    except Exception as error:  # Pillow's decoders can raise almost anything
        why = str(error).partition("\n")[0] or type(error).__name__
    raise unreadable(path, why, remedy)


def unreadable(path: str, why: str, remedy: str = REPLACE) -> DataError:
    return bad_file(path, f"cannot be read as an image ({why})", remedy)


class _UnknownWhiteError(ValueError):
    """The type and range of the pixels do not show which value is white."""


def _in_8_bits(pixels: np.ndarray, has_16: bool) -> np.ndarray:
    """Convert 16-bit grey values, or 8-bit values that are stored in a wider type, to uint8."""
    if has_16:
        return (pixels >> 8).astype(np.uint8)
    low, high = pixels.min(), pixels.max()
    if not 0 <= low <= high <= 255 or (pixels.dtype.kind == "f" and 0 < high <= 1):
        raise _UnknownWhiteError(f"its pixels range from {low:g} to {high:g}, so the value of white is unknown")
    return pixels.astype(np.uint8)


class Findings(NamedTuple):
    """What the user should know about a sample of images."""

    transparent: bool = False  # whether any has transparent pixels
    brightest: int | None = None  # their brightest value, if all have 16 bits per pixel

    def tell(self) -> None:
        if self.transparent:
            note("dataset.root: some images have transparent pixels, which get a grey background")
        if (most := self.brightest) is not None and most < 1 << 14:
            problem = (
                f"the images have 16 bits per pixel, so white is 65535, but the brightest pixel we found is {most}"
            )
            note(f"dataset.root: {problem}; rescale the images if they are too dark")


def try_some(paths: Sequence[str]) -> Findings:
    """Examine some of these images, and tell the user what was found."""
    found = examine_some(paths)
    found.tell()
    return found


def examine_some(paths: Sequence[str]) -> Findings:
    """Decode the first TRIED_BYTES of these files, to find damaged, transparent or very dark images before the run."""
    with ThreadPoolExecutor() as pool:
        sizes = np.cumsum([*pool.map(os.path.getsize, paths)])
        tried = [*pool.map(_try_one, paths[: int(np.searchsorted(sizes, TRIED_BYTES))])]
    highest = [each.brightest for each in tried if each.brightest is not None]
    brightest = max(highest, default=None) if len(highest) == len(tried) else None
    return Findings(any(each.transparent for each in tried), brightest)


def _try_one(path: str) -> Findings:
    """Check that an image can be decoded, and describe it."""
    from PIL import Image

    read(path)
    with Image.open(path) as image:
        brightest = int(np.asarray(image).max()) if image.mode.startswith("I;16") else None
        return Findings(_opacity(image) is not None, brightest)


def is_transparent(file: str | bytes) -> bool:
    """Return whether an image has transparent pixels, given its path or its content. A damaged one has none."""
    from PIL import Image

    with suppress(Exception), Image.open(file if isinstance(file, str) else io.BytesIO(file)) as image:
        return _opacity(image) is not None
    return False


def _opacity(image: "Image.Image") -> "Image.Image | None":
    """Return the alpha channel, or None if all pixels are opaque. A format without transparency is not decoded."""
    from PIL import Image

    mode = image.palette.mode if image.mode == "P" and image.palette else image.mode
    if not (mode.endswith("A") or "transparency" in image.info):
        return None
    if image.mode.startswith("I"):  # Pillow would compare the transparent value with 8-bit pixels
        alpha = Image.fromarray(np.asarray(image) != image.info["transparency"]).convert("L")
    else:
        alpha = image.convert("RGBA").getchannel("A")
    return None if alpha.getextrema() == (255, 255) else alpha
