"""Print baseline losses for `dataset=shakespeare`, in nats per byte of held-out text.

    python scripts/text_baselines.py

The baselines are an untrained GPT, a unigram model and a bigram model.
"""

from __future__ import annotations

import numpy as np
import torch

from distsgd.models import gpt
from distsgd.runner.data.text import shakespeare
from distsgd.runner.problem import Problem

UNSEEN = 0.1
"""The smoothing count for bytes and pairs that do not occur in the training text."""


def main() -> None:
    data = shakespeare()
    problem = Problem(gpt(data.shape, data.classes))
    score = problem.evaluate(problem.initial(), data.test_batches(64))
    print(f"untrained gpt: {score.loss / score.samples:.2f}")
    train, test = (np.concatenate(row.parts) for row in (data.train, data.test))
    pairs = np.full((data.classes, data.classes), UNSEEN)
    np.add.at(pairs, (train[:-1], train[1:]), 1)
    bytes_alone, after_another = np.broadcast_to(pairs.sum(0), pairs.shape), pairs
    for name, counts in (("bytes", bytes_alone), ("pairs of bytes", after_another)):
        surprise = np.log(counts.sum(1, keepdims=True) / counts)
        print(f"{name}: {surprise[test[:-1], test[1:]].mean():.2f}")


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.manual_seed(0)
    main()
