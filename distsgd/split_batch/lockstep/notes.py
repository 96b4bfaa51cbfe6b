"""Tells machines that step ahead when to deal again. A poll would wait for the gradient that is under way.

So each gradient carries a note. All machines have those of one step when the next has ended, and then act alike.
"""

from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

from distsgd.algorithms.compression.pieces import Readable
from distsgd.own_loop.ranks.together import say
from distsgd.split_batch import messages
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.lockstep.swings import sketch_of
from distsgd.split_batch.quotas import CLEAR, Deal, Machine, Step

FEWEST_STEPS = 8  # between two deals of the same members. Each waits for a gradient
MOST_STEPS = 256
SLOWER = 1.3  # a machine asks for a deal if its steps take so much longer than after the last one


class Note(NamedTuple):
    """What one machine tells the others. A machine that is alone sends nothing, which reads as the defaults."""

    asks_for_deal: float = 0.0
    edits_weights: float = 0.0
    whole_s: float = 0.0  # as in `Machine`, or 0 while it is unknown
    cut_s: float = 0.0
    sketch: Sequence[float] = ()  # of its gradient

    @property
    def row(self) -> list[float]:
        return [self.asks_for_deal, self.edits_weights, self.whole_s, self.cut_s, *self.sketch]

    @classmethod
    def of(cls, row: Sequence[float]) -> "Note":
        if not row:
            return cls()
        asks_for_deal, edits_weights, whole_s, cut_s, *sketch = row
        return cls(asks_for_deal, edits_weights, whole_s, cut_s, sketch)

    def with_speed(self, machine: Machine) -> Machine:
        return machine._replace(whole_s=self.whole_s, cut_s=self.cut_s)


class Notes:
    """One machine's side of that."""

    def __init__(self, dealer: Dealer) -> None:
        self.dealer = dealer
        self._worker = dealer.stepper.worker
        self._step: Step | None = None  # at the last deal, when all machines saw the same

    @property
    def is_deal_due(self) -> bool:
        agreed = self.dealer.agreed
        return len(agreed.arrivals) == 1 or self._worker.step >= agreed.next_deal

    def before_deal(self) -> None:
        """Take the last step for good. Samples that have not arrived by then are lost."""
        self.dealer.stepper.settle()
        self.dealer.agreed.debts.settle((), self._worker.step)

    def after_deal(self) -> None:
        """Unless a machine asks, the next one is for the next check, or for a machine that seems to cost time."""
        dealer = self.dealer
        agreed = dealer.agreed
        step = self._worker.step
        check_in = agreed.checks.due_at - step if agreed.checks.due_at > step else MOST_STEPS
        agreed.next_deal = step + (FEWEST_STEPS if agreed.balance.strikes else min(check_in, MOST_STEPS))
        agreed.last_deal = step
        self._step = dealer.step

    def write(self, gradient: Readable) -> list[float]:
        """Return this machine's note."""
        transport = self.dealer.stepper.reduction.transport
        assert transport is not None
        asks_for_deal = self.dealer.life != transport.membership.name or self._are_steps_slow()
        edits_weights = self._worker.late.habits.edits_weights
        speed = self.dealer.speed
        note = Note(float(asks_for_deal), float(edits_weights), speed.whole_s, speed.cut_s, sketch_of(gradient))
        return transport.local.of_first(note.row)

    def _are_steps_slow(self) -> bool:
        dealer = self.dealer
        spent_s = dealer.spent_s
        if len(spent_s) < FEWEST_STEPS or dealer.settings.quotas:
            return False
        recent_s = fmean(spent_s[-FEWEST_STEPS:])
        is_in_vain = self._worker.rank == min(dealer.agreed.arrivals) and recent_s > dealer.alone_s
        return is_in_vain or recent_s > SLOWER * fmean(spent_s[:FEWEST_STEPS])

    def read(self, step: int, rows: dict[int, list[float]]) -> None:
        """Take the notes of the machines whose gradients of this step have arrived."""
        agreed = self.dealer.agreed
        notes = {rank: Note.of(row) for rank, row in rows.items()}
        agreed.debts.note_arrival(step - 1, notes)
        was_stable = not agreed.swings.were_too_large
        has_new_edits = not agreed.edits_weights and any(each.edits_weights for each in notes.values())
        agreed.edits_weights |= has_new_edits
        agreed.swings.note({rank: each.sketch for rank, each in notes.items()})
        is_unstable = was_stable and agreed.swings.were_too_large
        if is_unstable:
            say(self.dealer.stepper, messages.UNSTABLE + messages.NAME_ANOTHER * (self.dealer.chooser is None))
        if must_choose := is_unstable or has_new_edits:
            agreed.chosen_for_s = 0.0
        is_asked = must_choose or any(each.asks_for_deal for each in notes.values())
        if is_asked or {*notes} != {*agreed.arrivals} or self._would_gain(step, notes):
            agreed.next_deal = min(agreed.next_deal, step + 1)

    def _would_gain(self, step: int, notes: dict[int, Note]) -> bool:
        """Return whether other quotas would clearly shorten a step, at the speeds in the notes."""
        agreed = self.dealer.agreed
        deal = agreed.deal
        if not (deal and self._step) or self.dealer.settings.quotas or step < agreed.last_deal + FEWEST_STEPS:
            return False
        if {*deal.ranks} != {rank for rank, each in notes.items() if each.whole_s}:
            return False
        machines = [notes[each.rank].with_speed(each) for each in deal.machines]
        return Deal.best(machines, self._step).seconds() < CLEAR * deal.seconds(machines)
