"""Counts what each step has cost, and the time that the machines have saved over the fastest one alone."""

from dataclasses import dataclass, field
from typing import Any

from torch import Tensor

from distsgd.core import quotas
from distsgd.core.quotas import Batch, Deal
from distsgd.own_loop.split.dealer import Dealer
from distsgd.own_loop.split.exactness import Inexact


@dataclass
class Attempt:
    """What has been handed out for the running step."""

    begun_s: float
    owed: list[Batch]  # before it took some of that
    busy_s: float = 0.0  # once it is complete
    checked_means: int | None = None  # a script may call backward again after that
    calls: int = 0  # of `share`
    samples: int = 0  # of all machines
    new_samples: int = 0  # the others make up for lost work, which saves no time
    own_samples: int = 0
    longest: int = 0  # the samples of this machine's busiest process
    dealt: list[tuple[int, int, Batch]] = field(default_factory=list)  # each with its step and machine
    losses: list[tuple[Tensor, float]] = field(default_factory=list)  # the script's own tensors, with their weights

    def loss(self) -> float:
        return float(sum(each * weight for each, weight in self.losses if weight))


class Savings:
    """One machine's account. The time alone is estimated from the measured speeds."""

    def __init__(self, dealer: Dealer) -> None:
        self.dealer = dealer
        self.samples = 0
        self.saved_s = 0.0
        self.partial: list[str] = []  # the script's values that have lacked the other machines' samples
        self._waited_s: tuple[float, float] | None = None  # for messages and for handovers, until the last step
        self._was_disturbed = False  # since the last step

    def continue_from(self, saved_s: float) -> None:
        """A checkpoint or a handover also replaces the worker's counts of its waits. An undone step keeps them."""
        if saved_s != self.saved_s:
            self._waited_s = None
        self.saved_s = saved_s
        self._was_disturbed = True

    def count(self, attempt: Attempt, deal: Deal) -> None:
        dealer = self.dealer
        worker = dealer.stepper.worker
        computing_s = attempt.busy_s
        if attempt.longest:
            dealer.speed.note(computing_s / attempt.longest, is_cut=deal.step.grain > 0)
        waited_s = worker.breakdown.wait_s, worker.missed.time_s
        messages_s, handovers_s = (now - then for now, then in zip(waited_s, self._waited_s or waited_s, strict=True))
        self._waited_s = waited_s
        usual_steps = attempt.samples / deal.step.samples
        is_usual = not self._was_disturbed and worker.step != dealer.met_at + 1  # such waits do not come again
        self._was_disturbed = False
        dealer.spent_s.append((computing_s + messages_s * is_usual) / usual_steps)
        dealer.batch_norms.note_pass()
        dealer.agreed.inexact |= int(dealer.inexact)
        alone_s = computing_s
        if len(dealer.machines) > 1 and not dealer.agreed.is_guess:
            alone_s = usual_steps * quotas.alone_s(dealer.machines, deal.step)
        self.saved_s += attempt.new_samples / attempt.samples * alone_s - computing_s - max(messages_s, handovers_s)
        self.samples += attempt.own_samples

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
