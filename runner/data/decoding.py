"""Decode and scale images as tensors, which is faster than with Pillow. Pixels are uint8 arrays (H, W, 3)."""

import struct
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import pictures
from distsgd.runner.data.files import reads_few

FRAMES = (0xC0, 0xC1, 0xC2)  # the markers that start an ordinary JPEG: baseline, extended and progressive
RGB = 3  # torchvision.io.ImageReadMode.RGB


def read(path: str) -> np.ndarray:
    """Return the same pixels as `pictures.read`, or raise the same error."""
    return decode(content(path), path)


def content(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise pictures.unreadable(path, str(error)) from None


def decode(encoded: bytes, name: str) -> np.ndarray:
    """Decode ordinary JPEGs with torchvision. Pillow decodes all other files, and explains why one is damaged."""
    if not reads_few.get() and (decode_jpeg := _jpeg_decoder()) and is_ordinary_jpeg(encoded):
        with suppress(RuntimeError):
            pixels = decode_jpeg(torch.frombuffer(bytearray(encoded), dtype=torch.uint8), RGB, False)
            return pixels.numpy().transpose(1, 2, 0)
    return np.array(pictures.read(name, encoded))


def is_ordinary_jpeg(encoded: bytes) -> bool:
    """Return whether the file is an 8-bit grey or colour JPEG (not CMYK), of a size that Pillow would accept."""
    from PIL import Image

    at = 2
    while encoded[:2] == b"\xff\xd8" and at + 10 <= len(encoded) and encoded[at] == 0xFF:
        marker, length, bits, height, width, channels = struct.unpack_from(">xBHBHHB", encoded, at)
        if marker in FRAMES:
            return bool(bits == 8 and channels in (1, 3) and height * width <= (Image.MAX_IMAGE_PIXELS or 1 << 32))
        at += 2 + length
    return False


@cache
def _jpeg_decoder() -> Callable[[Tensor, int, bool], Tensor] | None:
    """Return the operator behind `torchvision.io.decode_jpeg`, or None: torchvision plans to remove it after 0.29."""
    import torchvision  # noqa: F401  (this registers the operator)

    return getattr(torch.ops.image, "decode_jpeg", None)


def scaled(pixels: np.ndarray, height: int, width: int) -> np.ndarray:
    """Scale with Pillow's bilinear filter. Only the rounding differs."""
    if pixels.shape[:2] == (height, width):
        return pixels
    batch = torch.from_numpy(np.require(pixels, requirements=["C", "W"])).unsqueeze(0).permute(0, 3, 1, 2)
    result = torch.nn.functional.interpolate(batch, (height, width), mode="bilinear", antialias=True)
    return result[0].permute(1, 2, 0).numpy()


def with_shorter_side(pixels: np.ndarray, side: int) -> tuple[int, int]:
    """Return the height and width that torchvision's `Resize(side)` would give the image."""
    height, width = pixels.shape[:2]
    shorter = min(height, width)
    return side * height // shorter, side * width // shorter
