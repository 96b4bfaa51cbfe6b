"""Turns the present deal and a step's batches into this process's work."""

import math
import zlib
from collections.abc import Iterable, Iterator, Sequence

from distsgd.split_batch.attempt import Attempt
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.debts import Debts
from distsgd.split_batch.exactness import Inexact
from distsgd.split_batch.quotas import Batch, Deal, Part
from distsgd.split_batch.work import Work

MADE_UP = 1 / 8  # a step grows by this part while lost samples are made up
Parts = dict[int, list[list[Part]]]  # of each process, by the rank of its machine


class Division:
    """One process's part in that. Nothing here communicates."""

    def __init__(self, dealer: Dealer, process: int) -> None:
        self.dealer = dealer
        self.options = dealer.options
        self.earlier: Deal | None = None  # by which the step was divided, unless that is the present one
        self._worker = dealer.stepper.worker
        self._process = process
        self._changes = 0  # of the deal, until the last `share`
        self._read_for: Deal | None = None  # the deal at that time, by which a script has read ahead

    def share(self, attempt: Attempt, batches: Sequence[Batch], was_read: bool, probes: bool) -> Work:
        """`Split.share` explains this. If it `probes`, the first pass is the same as the first machine's."""
        dealer = self.dealer
        rank = self._worker.rank
        step = self._worker.step
        if attempt.missing:
            return self._missing_work(attempt, batches)
        is_late = was_read and self._changes != dealer.changes and not self._has_all_as_before
        self.earlier = self._earlier_deal() if is_late else None
        self._changes = dealer.changes
        self._read_for = dealer.agreed.deal
        parts, work = self._divide(batches, Debts() if is_late else dealer.agreed.debts, step, self.earlier)
        if is_late and self.earlier is None:
            self.owe(batches)
        counts = {rank: [sum(len(part.samples) for part in own) for own in each] for rank, each in parts.items()}
        if probes and not attempt.calls:
            work = work.with_probe_of(parts[min(parts)], self._process, self.options)
            attempt.is_trial = bool(work.probe) and not work.fraction
            attempt.longest += len(work.probe) * attempt.is_trial
        attempt.calls += 1
        attempt.samples += sum(map(sum, counts.values()))
        attempt.new_samples += sum(map(len, batches))
        attempt.own_samples += sum(counts.get(rank, ()))
        attempt.longest += max(counts.get(rank, [0]))
        attempt.checksum = zlib.crc32(repr([each[0] for each in batches]).encode(), attempt.checksum)
        attempt.parts = {rank: [part for own in each for part in own] for rank, each in parts.items()}
        attempt.owed_batches = len(work.sizes) - len(batches)
        attempt.dealt += [(step, rank, part.samples) for rank, each in attempt.parts.items() for part in each]
        return work

    @property
    def _has_all_as_before(self) -> bool:
        deals = self._read_for, self.dealer.agreed.deal
        return all(each and each.quotas().get(self._worker.rank) == 1 for each in deals)

    def _missing_work(self, attempt: Attempt, batches: Sequence[Batch]) -> Work:
        parts = attempt.missing
        attempt.missing = []
        samples = sum(len(each.samples) for each in parts)
        attempt.own_samples += samples
        attempt.longest += samples
        return Work.of([parts], 0, batches, attempt.owed_batches, self.options)

    def _earlier_deal(self) -> Deal | None:
        """Return the deal by which all members have read ahead, unless they have changed or read owed samples."""
        deal = self._read_for
        now = self.dealer.agreed.deal
        is_settled = self.dealer.met_at < self._worker.step and not self.dealer.agreed.debts.owed
        return deal if deal and now and is_settled and {*deal.ranks} <= {*now.ranks} else None

    def owe(self, batches: Iterable[Batch]) -> None:
        self.dealer.agreed.debts.owed += batches
        self.dealer.agreed.inexact |= int(Inexact.DELAYED)

    def forecast(self, later: Iterable[Sequence[Batch]], attempt: Attempt | None) -> Iterator[Batch]:
        calls = self.dealer.calls
        debts = Debts(owed=[*self.dealer.agreed.debts.owed])
        first = self._worker.step * calls + (attempt.calls if attempt else 0)
        works = (self._divide(each, debts, number // calls)[1] for number, each in enumerate(later, first))
        return (batch for work in works for batch in work.batches)

    def _divide(
        self, batches: Sequence[Batch], debts: Debts, step: int, deal: Deal | None = None
    ) -> tuple[Parts, Work]:
        """A loader may read ahead before the first deal."""
        options = self.options
        dealer = self.dealer
        owed = debts.take(self._to_make_up(debts, step), may_cut=not options.is_free) if debts.owed else []
        deal = deal or dealer.agreed.deal
        deal = deal or Deal((dealer.own._replace(whole_s=1.0),), dealer.step._replace(grain=0))
        parts = deal.parts([*batches, *owed], step)
        own = parts.get(self._worker.rank, [[]] * options.own.processes)
        work = Work.of(own, self._process, batches, len(owed), options)
        if dealer.agreed.is_led and dealer.takes_parts and not any(own):  # the script still runs its forward pass
            work = work._replace(batches=[each[: max(2, dealer.step.grain)] for each in work.batches])
        return parts, work

    def _to_make_up(self, debts: Debts, step: int) -> int:
        """More passes only take time, but a larger pass needs memory, and may change the loss."""
        usual = self.dealer.step
        if self.options.is_free and not usual.together:
            steps_left = max(1, self.dealer.total - step)
            return math.ceil(max(MADE_UP * usual.samples, debts.samples / steps_left))
        wanted = usual.grain and usual.grain * math.ceil(MADE_UP * usual.samples / usual.grain)
        deal = self.dealer.agreed.deal
        return min(wanted, deal.spare_samples if deal else 0) if usual.is_one_pass else wanted
