"""When an added machine must prove that batches can be cut. All members get the same answers."""

from dataclasses import dataclass, field
from enum import IntFlag

FIRST_PAUSE = 50  # steps
LATER_PAUSE = 500


class Change(IntFlag):
    """What has happened to the form of the first machine's loss since the last deal."""

    NEW = 1
    RETURNED = 2  # the loss has several forms in turn, and a proof sees only one
    WAS_CUT = 4  # in the first step with that form


@dataclass
class Proofs:
    """The state of the proofs. Checkpoints store it."""

    prover: int | None = None  # the rank that gets no samples until it has an answer
    asked_at: int = -1  # the step
    due_at: int = 0
    last_prover: int | None = None
    of_logs: list[int] = field(default_factory=list)  # the codes of what the last one has shown of logged values
    doubted: list[int] = field(default_factory=list)  # the `Cutting` of a step whose loss had another form

    def note_answer(self, step: int) -> None:
        self.due_at = step + (FIRST_PAUSE if self.last_prover is None else LATER_PAUSE)
        self.last_prover, self.prover = self.prover, None
