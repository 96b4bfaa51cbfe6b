"""Some trainings again, with 1/32 of their best learning rate. Many scripts use such a rate."""

from collections.abc import Sequence

from suite import held_out, tuned
from suite.parts import Training


def _slowed(trainings: Sequence[Training], about: str, name: str, workers: int, best_lr: float) -> Training:
    [found] = [each for each in trainings if each.name == name]
    return found._replace(name=f"{name}-low", about=about, workers=workers, fixed_lr=best_lr / 32)


TRAININGS = (
    _slowed(held_out.TRAININGS, "held out", "gru", 2, 0.02),
    _slowed(held_out.TRAININGS, "held out", "vit-muon", 2, 0.01),
    _slowed(held_out.TRAININGS, "held out", "pooled", 2, 0.1),
    _slowed(held_out.TRAININGS, "held out", "next-word", 4, 0.04),
    _slowed(tuned.TRAININGS, "tuned", "regression", 2, 0.04),
    _slowed(tuned.TRAININGS, "tuned", "autoencoder", 4, 0.02),
    _slowed(tuned.TRAININGS, "tuned", "gpt-small-batch", 2, 0.005),
)
