"""Tells machines that step ahead when to deal again. A poll would wait for the gradient that is under way.

So each gradient carries a note. All machines have those of one step when the next has ended, and then act alike.
"""

from statistics import fmean

from distsgd.algorithms.compression.pieces import Sliced
from distsgd.own_loop.ranks.together import say
from distsgd.split_batch import messages
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.lockstep.swings import sketch_of

FEWEST_STEPS = 8  # between two deals of the same members. Each waits for a gradient
MOST_STEPS = 256
CHANGE = 1.1  # of a machine's speed, for which it asks for a deal, and
SLOWER = 1.3  # of its steps' time


class Notes:
    """One machine's side of that."""

    def __init__(self, dealer: Dealer) -> None:
        self.dealer = dealer
        self._worker = dealer.stepper.worker
        self._sample_s = 0.0  # at the last deal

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
        self._sample_s = dealer.speed.cut_s

    def write(self, gradient: Sliced) -> list[float]:
        """Return this machine's note: whether it asks for a deal, whether its script edits weights, and a sketch."""
        transport = self.dealer.stepper.reduction.transport
        assert transport is not None
        is_new = self.dealer.life != transport.membership.name
        flags = is_new or self._has_changed(), self._worker.late.habits.edits_weights
        return transport.local.of_first([*map(float, flags), *sketch_of(gradient)])

    def _has_changed(self) -> bool:
        dealer = self.dealer
        spent_s = dealer.spent_s
        if len(spent_s) < FEWEST_STEPS or dealer.settings.quotas:
            return False
        sample_s = dealer.speed.cut_s
        has_other_speed = not self._sample_s / CHANGE <= sample_s <= self._sample_s * CHANGE
        recent_s = fmean(spent_s[-FEWEST_STEPS:])
        is_in_vain = self._worker.rank == min(dealer.agreed.arrivals) and recent_s > dealer.alone_s
        return has_other_speed or is_in_vain or recent_s > SLOWER * fmean(spent_s[:FEWEST_STEPS])

    def read(self, step: int, notes: dict[int, list[float]]) -> None:
        """Take the notes of the machines whose gradients of this step have arrived."""
        agreed = self.dealer.agreed
        agreed.debts.note_arrival(step - 1, notes)
        was_stable = not agreed.swings.were_too_large
        has_new_edits = not agreed.edits_weights and any(each[1:2] == [1] for each in notes.values())
        agreed.edits_weights |= has_new_edits
        agreed.swings.note({rank: each[2:] for rank, each in notes.items()})
        is_unstable = was_stable and agreed.swings.were_too_large
        if is_unstable:
            say(self.dealer.stepper, messages.UNSTABLE + messages.NAME_ANOTHER * (self.dealer.chooser is None))
        if must_choose := is_unstable or has_new_edits:
            agreed.chosen_for_s = 0.0
        if must_choose or {*notes} != {*agreed.arrivals} or any(each[:1] == [1] for each in notes.values()):
            agreed.next_deal = min(agreed.next_deal, step + 1)
