"""Optical Recognition of Handwritten Digits (Alpaydin and Kaynak 1998), which is built in. See digits.LICENSE."""

from functools import cache
from pathlib import Path

import numpy as np
import torch

from distsgd.runner.data.dataset import InMemory, first
from distsgd.runner.data.fingerprint import of_nothing


def digits(*, augment: bool = False, train_samples: int | None = None, test_samples: int | None = None) -> InMemory:
    """Load 1,797 handwritten digits as grey images of 8 x 8 pixels. Every fifth is held out for testing."""
    table = _table().copy()
    images = torch.from_numpy(table[:, :64].reshape(-1, 1, 8, 8))
    labels = torch.from_numpy(table[:, 64].astype(np.int64))
    testing = torch.arange(len(labels)) % 5 == 0
    return InMemory(
        first((images[~testing], labels[~testing]), train_samples, "train_samples"),
        first((images[testing], labels[testing]), test_samples, "test_samples"),
        classes=10,
        white=16,
        mean=(0.3052,),
        std=(0.3763,),
        crop_padding=1 if augment else 0,
        fingerprint=of_nothing,
    )


@cache  # parsing takes 9 ms
def _table() -> np.ndarray:
    return np.loadtxt(Path(__file__).with_name("digits.csv.gz"), delimiter=",", dtype=np.uint8)
