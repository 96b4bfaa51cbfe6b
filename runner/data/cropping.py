"""Cut the model's inputs out of images. With the same seed, the boxes and flips are those of torchvision."""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol

import numpy as np
import torch

from distsgd.core.seeds import stream_seed
from distsgd.runner.data import decoding
from distsgd.runner.data.folders import Images

AREAS, RATIOS = (0.08, 1.0), (3 / 4, 4 / 3)  # a random box's share of the image, and its width / height
LOG_RATIOS = torch.tensor(RATIOS, dtype=torch.float32).log().tolist()


class Store(Protocol):
    def pixels(self, numbers: Sequence[int]) -> Iterator[np.ndarray]:
        """Yield these images as uint8 arrays (H, W, 3)."""


class Files(NamedTuple):
    """A `Store` with one file per image."""

    images: Images

    def pixels(self, numbers: Sequence[int]) -> Iterator[np.ndarray]:
        return (decoding.read(self.images.path(number)) for number in numbers)


class Crops(NamedTuple):
    """Square crops: the centre after scaling to `resize`, or with `augment` a random box and a random flip."""

    store: Store
    crop: int
    resize: int
    augment: bool

    def read(self, seed: int, epoch: int, numbers: Sequence[int]) -> np.ndarray:
        """Return the pixels (B, 3, H, W). An image's augmentation depends only on (seed, epoch, number)."""
        batch, generator = np.empty((len(numbers), 3, self.crop, self.crop), np.uint8), torch.Generator()
        for place, number, pixels in zip(batch, numbers, self.store.pixels(numbers), strict=True):
            if self.augment:
                box, flip = drawn(pixels, generator, seed, epoch, number)
                square = decoding.scaled(box, self.crop, self.crop)[:, :: -1 if flip else 1]
            else:
                square = self._central(pixels)
            place[:] = square.transpose(2, 0, 1)
        return batch

    def _central(self, pixels: np.ndarray) -> np.ndarray:
        pixels = decoding.scaled(pixels, *decoding.with_shorter_side(pixels, self.resize))
        top, left = (round((side - self.crop) / 2) for side in pixels.shape[:2])
        return pixels[top : top + self.crop, left : left + self.crop]


def drawn(
    pixels: np.ndarray, generator: torch.Generator, seed: int, epoch: int, number: int
) -> tuple[np.ndarray, bool]:
    """Return a random box of an image, and whether to flip it. This seeds the generator."""
    generator.manual_seed(stream_seed(seed, "augmentation", epoch, number))
    top, left, height, width = random_box(pixels.shape[0], pixels.shape[1], generator)
    return pixels[top : top + height, left : left + width], torch.rand(1, generator=generator).item() < 0.5


def random_box(height: int, width: int, generator: torch.Generator) -> tuple[int, int, int, int]:
    """Return the top, left, height and width of the box that `RandomResizedCrop` would draw from this generator."""
    draw = torch.empty(1)
    for _ in range(10):
        area = height * width * draw.uniform_(*AREAS, generator=generator).item()
        ratio = draw.uniform_(*LOG_RATIOS, generator=generator).exp_().item()
        rows, columns = round(math.sqrt(area / ratio)), round(math.sqrt(area * ratio))
        if 0 < rows <= height and 0 < columns <= width:
            top = int(draw.random_(height - rows + 1, generator=generator))
            return top, int(draw.random_(width - columns + 1, generator=generator)), rows, columns
    rows, columns = min(height, round(width / RATIOS[0])), min(width, round(height * RATIOS[1]))
    return (height - rows) // 2, (width - columns) // 2, rows, columns
