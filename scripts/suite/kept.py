"""The finished runs, one per line of a file. Only missing runs are made."""

import json
import logging
import math
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

import numpy as np
from gloo_processes import run_in_group

from suite.loop import End, train
from suite.parts import Training
from suite.ways import Way, train_with

ALONE = "one machine"
RATE_SEEDS = 0, 1
LENGTHS = 0.25, 0.5, 1, 2, 4, 8  # of one machine's runs, relative to the training. The last is only for 8 workers
Key = tuple[str, str, float, int, int]  # the training, the way, the learning rate, the steps and the seed


class Kept:
    def __init__(self, file: Path, may_train: bool = False) -> None:
        self.file, self.may_train = file, may_train
        rows = map(json.loads, file.read_text().splitlines() if file.exists() else ())
        self.ends: dict[Key, End] = {tuple(row[:5]): End(row[5] or math.inf, *row[6:]) for row in rows}

    def forget(self, ways: Sequence[Way], trainings: Sequence[Training]) -> None:
        stale = {(training.name, way.name) for training in trainings for way in ways}
        self.ends = {key: end for key, end in self.ends.items() if key[:2] not in stale}
        self.file.write_text("".join(_line(*each) for each in self.ends.items()))

    def alone(self, training: Training, lr: float, seeds: Sequence[int], length: float = 1) -> float:
        """Return one machine's mean loss."""
        training = training._replace(steps=round(length * training.steps))
        keys = [(training.name, ALONE, lr, training.steps, seed) for seed in seeds]
        for key in self._missing(keys):
            self._add(key, train(training, lr, key[-1]))
        return fmean(self.ends[key].loss for key in keys)

    def best_lr(self, training: Training) -> float:
        """Return the fixed rate, or else one with which one machine does better than with half or twice as much."""
        if training.fixed_lr:
            return training.fixed_lr
        lr = training.first_lr
        while (best := min((lr, lr / 2, lr * 2), key=lambda each: self.alone(training, each, RATE_SEEDS))) != lr:
            lr = best
        return lr

    def together(self, training: Training, way: Way, seeds: Sequence[int]) -> list[End]:
        keys = [(training.name, way.name, self.best_lr(training), training.steps, seed) for seed in seeds]
        if missing := self._missing(keys):
            train(training._replace(steps=1, held_out=training.batch), 0, 0)  # workers inherit what it loads
            ends = run_in_group(_train_all, training.workers, way, training, missing, forks=True)[0]
            for key, end in zip(missing, ends, strict=True):
                self._add(key, end)
        return [self.ends[key] for key in keys]

    def speedup(self, training: Training, loss: float, seeds: Sequence[int]) -> float:
        """Return how many times as many steps one machine needs for this loss, within the range of `LENGTHS`."""
        lr, lengths = self.best_lr(training), [each for each in LENGTHS if each <= max(4, training.workers)]
        losses = np.minimum.accumulate([self.alone(training, lr, seeds, each) for each in lengths])
        return float(2 ** np.interp(-math.log(loss), -np.log(losses), np.log2(lengths)))

    def _missing(self, keys: list[Key]) -> list[Key]:
        missing = [key for key in keys if key not in self.ends]
        if missing and not self.may_train:
            raise LookupError(f"{self.file} lacks the run {missing[0]}")
        return missing

    def _add(self, key: Key, end: End) -> None:
        self.ends[key] = end
        self.file.parent.mkdir(parents=True, exist_ok=True)
        with self.file.open("a") as file:
            file.write(_line(key, end))


def _line(key: Key, end: End) -> str:
    return json.dumps([*key, end.loss if end.loss < math.inf else None, *end[1:]]) + "\n"


def _train_all(way: Way, training: Training, keys: list[Key]) -> list[End]:
    logging.disable()  # "auto" would describe each of its choices
    return [train_with(way, training, lr, seed) for _, _, lr, _, seed in keys]
