"""Counts what each step has cost, and the time that the machines have saved over the fastest one alone."""

from collections import deque
from typing import Any, NamedTuple

from distsgd.split_batch import quotas
from distsgd.split_batch.attempt import Attempt
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.exactness import Inexact
from distsgd.split_batch.quotas import Deal
from distsgd.split_batch.speed import Timer


class _Timed(NamedTuple):
    """A step whose time a GPU may not have told yet."""

    timer: Timer
    samples: int = 0  # of this machine's busiest process
    is_cut: bool = False
    is_trial: bool = False
    is_unusual: bool = False
    usual_steps: float = 0.0  # that it is worth
    waited_s: float = 0.0
    lost_part: float = 1.0  # of its time, which the machine alone would not have needed


class Savings:
    """One machine's account. The time alone is estimated from the measured speeds."""

    def __init__(self, dealer: Dealer) -> None:
        self.dealer = dealer
        self.samples = 0  # that the model has been trained on
        self.saved_s = 0.0
        self.partial: list[str] = []  # the script's values that have lacked the other machines' samples
        self._waited_s: tuple[float, float] | None = None  # for messages and for handovers, until the last step
        self._was_disturbed = False  # since the last step
        self._timed: deque[_Timed] = deque()
        self._sizes: set[int] = set()  # of this machine's steps so far
        self._was_unusual = False

    def continue_from(self, saved_s: float) -> None:
        """A checkpoint or a handover also replaces the worker's counts of its waits. An undone step keeps them."""
        if saved_s != self.saved_s:
            self._waited_s = None
        self.saved_s = saved_s
        self._was_disturbed = True

    def count_in_vain(self, attempt: Attempt) -> None:
        self._timed.append(_Timed(attempt.timer))

    def count(self, attempt: Attempt, deal: Deal) -> None:
        dealer = self.dealer
        worker = dealer.stepper.worker
        waited_s = worker.breakdown.wait_s, worker.missed.time_s
        messages_s, handovers_s = (now - then for now, then in zip(waited_s, self._waited_s or waited_s, strict=True))
        self._waited_s = waited_s
        usual_steps = attempt.samples / deal.step.samples
        is_usual = not self._was_disturbed and worker.step != dealer.met_at + 1  # such waits do not come again
        self._was_disturbed = False
        dealer.batch_norms.note_pass()
        dealer.agreed.inexact |= int(dealer.inexact)
        self.saved_s -= max(messages_s, handovers_s)
        new_part = attempt.new_samples / attempt.samples
        is_shared = len(dealer.machines) > 1 and not dealer.agreed.is_guess
        if is_shared:
            self.saved_s += new_part * usual_steps * quotas.alone_s(dealer.machines, deal.step)
        is_cut = deal.step.grain > 0 and not attempt.is_trial
        how = is_cut, attempt.is_trial, self._is_unusual(attempt), usual_steps, messages_s * is_usual
        self._timed.append(_Timed(attempt.timer, attempt.longest, *how, 1.0 if is_shared else 1 - new_part))
        self.update()

    def _is_unusual(self, attempt: Attempt) -> bool:
        """A GPU may compile for a new size, and a loader's workers take time to start. Every second step counts."""
        is_new = attempt.longest not in self._sizes or attempt.has_restarted_loader
        self._sizes.add(attempt.longest)
        self._was_unusual = is_new and not self._was_unusual
        return self._was_unusual

    def update(self) -> None:
        """Count the steps whose times are known by now."""
        while self._timed and (computing_s := self._timed[0].timer.seconds) is not None:
            step = self._timed.popleft()
            self.saved_s -= step.lost_part * computing_s
            if step.samples:
                self.dealer.speed.note(computing_s / step.samples, step.is_cut, step.is_trial, step.is_unusual)
            if step.usual_steps:
                self.dealer.spent_s.append((computing_s + step.waited_s) / step.usual_steps)

    def figures(self, deal: Deal | None, left_out: int = 0) -> dict[str, Any]:
        """`core/joined.py` explains them."""
        return {
            "quota": deal.quotas().get(self.dealer.stepper.worker.rank, 0.0) if deal else 0.0,
            "samples": self.samples,
            "saved_s": self.saved_s,
            "left_out": left_out,
            "is_exact": not self.dealer.agreed.inexact,
            "reasons": Inexact(self.dealer.agreed.inexact).texts,
            "partial": [*self.partial],
        }
