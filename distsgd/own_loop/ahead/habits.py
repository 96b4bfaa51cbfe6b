"""Finds out what a script does between its steps. Reading a tensor waits for a GPU, so only some steps are watched."""

from collections.abc import Sequence

from torch import Tensor

from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import FlatModel, local

FIRST_STEPS = 3
EVERY = 100  # steps
EDITS = (
    "the script EDITS ITS WEIGHTS, as by a mask or a limit. step_ahead takes steps that no edit follows, and may lose "
    "edits. If they matter, use allreduce or local_sgd"
)


class Habits:
    """Those that matter to a method which steps ahead."""

    def __init__(self, flat: FlatModel) -> None:
        self.edits_weights = False
        self.clears_in_place = False  # its gradients
        self._flat = flat
        self._steps = 0
        self._weights: int | None = None  # a fingerprint of how we have left them
        self._gradients: list[int] | None = None  # likewise

    @property
    def _is_watched(self) -> bool:
        return self._steps <= FIRST_STEPS or self._steps % EVERY == 0

    def begin(self, gradients: Sequence[Tensor | None]) -> None:
        """Note the gradients of a step that ends."""
        self._steps += 1
        self._gradients = _marks_of(gradients) if self._is_watched and gradients else None
        self.note_weights()

    def are_intact(self, gradients: Sequence[Tensor | None]) -> bool:
        """Return whether the script has left those gradients as they were."""
        are_intact = self._gradients is None or self._gradients == _marks_of(gradients)
        self.clears_in_place |= not are_intact
        return are_intact

    def note_weights(self) -> None:
        self._weights = fingerprint(self._flat.read()) if self._is_watched and not self.edits_weights else None

    def forget_weights(self) -> None:
        self._weights = None

    def check_weights(self) -> None:
        if self._weights is not None and self._weights != fingerprint(self._flat.read()):
            self.edits_weights = True
            warn(EDITS)
        self._weights = None


def _marks_of(gradients: Sequence[Tensor | None]) -> list[int]:
    return [fingerprint(local(each)) for each in gradients if each is not None]
