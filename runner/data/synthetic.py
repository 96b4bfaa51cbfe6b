"""A synthetic classification task of any shape and size, with a known difficulty."""

from collections.abc import Sequence

import torch
from torch import Tensor
from torch.nn.functional import interpolate

from distsgd.runner.data.dataset import Batch, InMemory
from distsgd.runner.data.fingerprint import of_nothing
from distsgd.runner.errors import require
from distsgd.runner.problems.randomness import generator

GRID = 4  # an image is a smooth field given by its values on a 4x4 grid
GREY, CONTRAST = 128.0, 40.0  # pixel = GREY + CONTRAST x field value, which saturates beyond about 3.2
SPREAD = 30.0  # standard deviation of the pixels; smaller than CONTRAST, because stretching averages the grid values


def synthetic(
    *,
    shape: Sequence[int] = (3, 32, 32),
    classes: int = 10,
    train_samples: int = 10_000,
    test_samples: int = 2_000,
    separation: float = 3.0,
    task_seed: int = 0,
) -> InMemory:
    """Generate equally frequent classes of smooth, noisy images. conf/dataset/synthetic.yaml explains the arguments.

    Each class has a prototype of length `separation` in a random direction on a C x 4 x 4 grid. A sample is its
    prototype plus N(0, 1) noise, scaled up bilinearly and rounded to bytes. Two classes are about 1.4 x `separation`
    standard deviations apart, whatever the image size. The best possible classifier picks the nearest prototype. Its
    accuracy is 88 % with the defaults and 64 % with 100 classes (measured on 100,000 samples).
    """
    is_shape = len(shape) == 3 and min(shape) >= 1
    require(is_shape, "dataset.shape", list(shape), "must be three positive numbers [channels, height, width]")
    require(classes >= 2, "dataset.classes", classes, "must be 2 or more")
    require(train_samples >= 1, "dataset.train_samples", train_samples, "must be 1 or more")
    require(test_samples >= 1, "dataset.test_samples", test_samples, "must be 1 or more")
    require(separation >= 0, "dataset.separation", separation, "must be 0 (nothing to learn) or more")
    channels, height, width = shape
    directions = torch.randn(classes, channels, GRID, GRID, generator=generator(task_seed, "prototypes"))
    prototypes = separation * directions / directions.flatten(1).norm(dim=1).view(-1, 1, 1, 1)
    return InMemory(
        _draw(prototypes, height, width, train_samples, generator(task_seed, "synthetic train")),
        _draw(prototypes, height, width, test_samples, generator(task_seed, "synthetic test")),
        classes=classes,
        mean=(GREY / 255,) * channels,
        std=(SPREAD / 255,) * channels,
        fingerprint=of_nothing,
    )


def _draw(prototypes: Tensor, height: int, width: int, count: int, stream: torch.Generator) -> Batch:
    classes, channels = prototypes.shape[:2]
    labels = torch.arange(count) % classes
    fields = prototypes[labels] + torch.randn(count, channels, GRID, GRID, generator=stream)
    images = torch.empty(count, channels, height, width, dtype=torch.uint8)
    step = max(1, (1 << 22) // images[0].numel())  # 16 MB of float32 at a time
    for start in range(0, count, step):
        field = interpolate(fields[start : start + step], (height, width), mode="bilinear", align_corners=True)
        images[start : start + step] = field.mul_(CONTRAST).add_(GREY).round_().clamp_(0, 255)
    return images, labels
