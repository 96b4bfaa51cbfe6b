"""`Split`: this machine's quota of each step, and the weights that make the mean gradient the script's own."""

import copy
import math
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor

from distsgd.core.joined import noting_refusals
from distsgd.core.quotas import Batch, Deal, Part
from distsgd.errors import ConfigError
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.elastic import handover
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.ownership import FIRST
from distsgd.own_loop.split import messages
from distsgd.own_loop.split.checker import DRIFTED, WrongMachineError
from distsgd.own_loop.split.checking import REMEDY
from distsgd.own_loop.split.dealer import Agreed, Dealer
from distsgd.own_loop.split.debts import Debts
from distsgd.own_loop.split.exactness import Inexact
from distsgd.own_loop.split.past import Past
from distsgd.own_loop.split.polling import added_up, of_first, poll
from distsgd.own_loop.split.random_numbers import RandomNumbers
from distsgd.own_loop.split.rates import Rates
from distsgd.own_loop.split.savings import Attempt, Savings
from distsgd.own_loop.split.settings import Settings
from distsgd.own_loop.split.speed import busy_s
from distsgd.own_loop.split.standby import Standby
from distsgd.own_loop.split.terms import Loss, Terms
from distsgd.own_loop.split.work import Work
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.together import say

PROVEN_STEPS = 8  # a machine that has worked for so long has probably slowed down only for a while
IDLE_STEPS = 16  # and after twice as many, and so on
MADE_UP = 1 / 8  # a step grows by this part while lost samples are made up
NOT_REPEATED = (
    "cannot make its script repeat this step, which is NOT EXACT. Later steps with room make up the lost samples"
)


class Split:
    """The part of a `Participant` for a split batch. All processes of the machine call each method together.

    An adapter gets its `share` of a step's batches, multiplies each pass's loss by its `weights`, and asks whether
    the step `is_complete`. If a machine has failed meanwhile, the others compute that step again.
    """

    def __init__(
        self, loop: ElasticLoop, terms: Terms, settings: Settings, chooser: Chooser | None, report: Callable[..., None]
    ) -> None:
        self.terms = terms
        self.dealer = Dealer(loop.stepper, terms, settings, chooser)
        self.total = sys.maxsize  # of steps
        self.loss = 0.0  # of the last complete step
        self._loop = loop
        self._stepper = loop.stepper
        self._worker = loop.worker
        self._report = report
        self._standby = Standby(loop, lambda why: report(idle=why, split=self._savings.figures(None)))
        self._random = RandomNumbers(loop.worker.rank, loop.local.rank, loop.stepper.flat.device)
        self._process = loop.local.rank % terms.own.processes  # all processes read a stream's batch as one
        self._attempt: Attempt | None = None
        self._changes = 0  # of the deal, until the last `share`
        self._earlier: Deal | None = None  # by which the last `share` has divided, unless that is the present one
        self._read_for: Deal | None = None  # the deal at that time, by which a script has read ahead
        self._calls = 1  # of `share` in the last step
        self._before_repeat: list[Any] | None = None  # the shared objects' states
        self._savings = Savings(self.dealer)
        self._rates = Rates(loop.stepper)
        self._past = Past(partial(say, loop.stepper))
        self._idle_steps = 0  # of the first machine in a row
        loop.use_split_batch()
        loop.settings |= {"step": str(terms.shape), "quotas": str([*settings.quotas]), "cut": str(settings.cut)}
        loop.settings |= {"check": str(settings.check), "parameter groups": str(len(loop.stepper.inner.groups))}
        if chooser:
            chooser.is_led = True

    @property
    def deal(self) -> Deal:
        assert self.dealer.agreed.deal is not None
        return self.dealer.agreed.deal

    @property
    def cuts(self) -> bool:
        """Whether the present work may have parts of batches."""
        return (self._earlier or self.deal).step.grain > 0

    @property
    def is_alone(self) -> bool:
        return self.deal.ranks == [self._worker.rank]

    @property
    def is_plain(self) -> bool:
        """Whether this machine takes the steps just as its script does."""
        return self.is_alone and self.terms.own == self.terms.shape

    @property
    def has_work(self) -> bool:
        return self._attempt is not None

    @property
    def accumulates_by_hand(self) -> bool:
        return self._calls > 1

    @property
    def parameters(self) -> Sequence[Tensor]:
        return self._stepper.flat.parameters

    @property
    def is_sharded(self) -> bool:
        return self._loop.local.is_sharded

    @property
    def is_in_doubt(self) -> bool:
        """Whether a machine has not passed its last checking step."""
        return any(self.dealer.agreed.checks.doubts.values())

    @property
    def has_left(self) -> bool:
        return self._loop.transport is None

    @property
    def _shares_gradients(self) -> bool:
        return self._stepper.method.shares_gradients

    def state_dict(self) -> dict[str, Any]:
        return {
            "agreed": self.dealer.agreed.state_dict(),
            "random": self._random.state_dict(),
            "saved_s": self._savings.saved_s,
            "losses": self._past.losses(),
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """The deal of a checkpoint is void."""
        self.dealer.agreed = Agreed.of(copy.deepcopy(state["agreed"]) | ({"deal": None} if self.has_left else {}))
        self._random.load_state_dict(state["random"])
        self._savings.continue_from(state["saved_s"])
        if self.has_left and not self._loop.has_begun:
            self._past.continue_from([*state.get("losses", ())])

    # -- before a step -------------------------------------------------------------------------------------------------

    def needs_trial(self) -> bool:
        """Return whether this machine must time itself. Before it joins, this waits if it could not help."""
        loop = self._loop
        speed = self.dealer.speed
        is_untimed = self._can_time_itself and not speed.whole_s
        if not self.has_left:
            return is_untimed and loop.local.of_first(len(loop.lifecycle.membership.view.members) > 1)
        if self.dealer.settings.quotas or self._worker.rank == FIRST:
            return False
        while not is_untimed and self._standby.holds_back(self.dealer.own):
            speed.forget()
            is_untimed = self._can_time_itself
        return is_untimed

    @property
    def _can_time_itself(self) -> bool:
        return self.terms.is_free and not (self.terms.together or self.dealer.settings.quotas)

    @contextmanager
    def timing(self, samples: int) -> Iterator[None]:
        """Enclose a pass that trains nothing."""
        begun_s = busy_s(self._worker)
        yield
        self.dealer.speed.note((busy_s(self._worker) - begun_s) / samples, is_cut=False)
        self.dealer.batch_norms.note_pass()

    def begin_step(self, is_repeat: bool = False) -> bool:
        """Agree on the deal if that is due. Return False if this machine has left the others, and must join again."""
        dealer = self.dealer
        if dealer.stays_alone():
            self._standby.publish(dealer.machines, dealer.step, self.total)
            return True
        with plain_arithmetic(self._stepper.flat.device), self._stepper.watch:
            why = self._deal(is_repeat) if dealer.is_due else None
            if why is None:
                self._stepper.reduction.stay_inside(self.is_alone and self._shares_gradients)
        if why is None:
            if dealer.speed.is_settled and not dealer.agreed.is_guess:
                self._standby.publish(dealer.machines, dealer.step, self.total)
            return True
        if why == DRIFTED:
            self._loop.peer.say(f"joins again, because {why}")
            self._loop.withdraw("has drifted")
            return False
        has_helped = dealer.speed.timed_steps > PROVEN_STEPS
        if self._standby.leave(why, (self._can_time_itself or has_helped) and not dealer.blames_link):
            dealer.speed.forget()
        return False

    def _deal(self, is_repeat: bool) -> str | None:
        try:
            return self.dealer.deal(is_repeat)
        except WrongMachineError as error:
            self._loop.withdraw("computes something else")
            with noting_refusals():
                raise ConfigError("the script", ..., str(error), REMEDY) from None

    def of_first(self, numbers: Tensor) -> Tensor:
        """Return the first machine's whole numbers. They are only sent if some machine has others."""
        return of_first(self._stepper, numbers)

    # -- inside a step -------------------------------------------------------------------------------------------------

    def share(self, batches: Sequence[Batch], was_read: bool = False) -> Work:
        """Return this process's work on a step's batches, or on those of one pass if the script sets their number.

        If a pass `was_read` ahead for other members, the script computes the wrong samples, so they come again.
        """
        step = self._worker.step
        self._attempt = attempt = self._attempt or Attempt(busy_s(self._worker), [*self.dealer.agreed.debts.owed])
        if not self.is_alone:
            self._random.use_own(step)
        is_late = was_read and self._changes != self.dealer.changes
        self._earlier = earlier = self._earlier_deal() if is_late else None
        is_stale = is_late and earlier is None
        self._changes = self.dealer.changes
        self._read_for = self.dealer.agreed.deal
        parts, work = self._divide(batches, Debts() if is_late else self.dealer.agreed.debts, step, earlier)
        if is_stale:
            self._owe(batches)
        counts = {rank: [sum(len(part.samples) for part in own) for own in each] for rank, each in parts.items()}
        if self.dealer.agreed.checks.is_running and not attempt.calls:
            work = work.with_probe_of(parts[min(parts)], self._process, self.terms)
            attempt.longest += len(work.probe) * (not work.fraction)
        attempt.calls += 1
        attempt.samples += sum(map(sum, counts.values()))
        attempt.new_samples += sum(map(len, batches))
        attempt.own_samples += sum(counts.get(self._worker.rank, ()))
        attempt.longest += max(counts.get(self._worker.rank, [0]))
        attempt.dealt += [(step, rank, part.samples) for rank in parts for own in parts[rank] for part in own]
        return work

    def _earlier_deal(self) -> Deal | None:
        """Return the deal by which all members have read ahead, unless they have changed or read owed samples."""
        deal = self._read_for
        is_settled = self.dealer.met_at < self._worker.step and not self.dealer.agreed.debts.owed
        return deal if deal and is_settled and deal.ranks == self.deal.ranks else None

    def draw_alike(self) -> None:
        self._random.use_common(self._worker.step)

    def _owe(self, batches: Iterable[Batch]) -> None:
        self.dealer.agreed.debts.owed += batches
        self.note_inexact(Inexact.DELAYED)

    def note_inexact(self, reason: Inexact = Inexact.UNRECORDED) -> None:
        self.dealer.agreed.inexact |= int(reason)

    def forecast(self, later: Iterable[Sequence[Batch]]) -> Iterator[Batch]:
        """Yield what the next calls of `share` will need if nothing changes, for a loader that reads ahead."""
        debts = Debts(owed=[*self.dealer.agreed.debts.owed])
        first = self._worker.step * self._calls + (self._attempt.calls if self._attempt else 0)
        works = (self._divide(each, debts, number // self._calls)[1] for number, each in enumerate(later, first))
        return (batch for work in works for batch in work.batches)

    def _divide(
        self, batches: Sequence[Batch], debts: Debts, step: int, deal: Deal | None = None
    ) -> tuple[dict[int, list[list[Part]]], Work]:
        """A loader may read ahead before the first deal."""
        terms = self.terms
        dealer = self.dealer
        owed = debts.take(self._to_make_up(debts, step), may_cut=not terms.is_free) if debts.owed else []
        deal = deal or dealer.agreed.deal
        deal = deal or Deal((dealer.own._replace(whole_s=1.0),), dealer.step._replace(grain=0))
        parts = deal.parts([*batches, *owed], step)
        own = parts.get(self._worker.rank, [[]] * terms.own.processes)
        return parts, Work.of(own, self._process, batches, len(owed), terms)

    def _to_make_up(self, debts: Debts, step: int) -> int:
        """More passes only take time, but a larger pass needs memory, and may change the loss."""
        usual = self.dealer.step
        if self.terms.is_free and not usual.together:
            steps_left = max(1, self.total - step)
            return math.ceil(max(MADE_UP * usual.samples, debts.samples / steps_left))
        wanted = usual.grain and usual.grain * math.ceil(MADE_UP * usual.samples / usual.grain)
        deal = self.dealer.agreed.deal
        return min(wanted, deal.spare_samples if deal else 0) if usual.is_one_pass else wanted

    def weights(self, work: Work, tokens: Sequence[Sequence[float]] = (), is_sum: bool = False) -> list[float]:
        """Return the factor for each pass's loss. `tokens` counts those of each sample, if `needs_tokens`."""
        machines = len(self.deal.machines) if self._shares_gradients else 1 / (work.fraction or 1)
        factor = machines * self.terms.own.processes / self.terms.shape.processes
        if is_sum or self.dealer.agreed.cutting.loss == Loss.SUM:
            return [factor * bool(parts) for parts in work.parts]
        counts = work.counts(tokens)
        sizes: Sequence[float] = work.sizes
        if tokens:
            sizes = self.totals([sum(each.get(batch, 0) for each in counts) for batch in range(len(sizes))], work)
        return [factor * sum(count / (sizes[batch] or 1) for batch, count in each.items()) for each in counts]

    @property
    def needs_tokens(self) -> bool:
        is_by_tokens = self.dealer.agreed.cutting.loss == Loss.TOKEN_MEAN
        return is_by_tokens and self._shares_gradients and self.cuts

    def totals(self, counts: Sequence[float], work: Work) -> list[float]:
        """Add up counts over all processes. With local steps, this machine's stand for those of the others."""
        own = self._inside(counts)
        if self._shares_gradients:
            return own if self.is_alone else added_up(poll(self._stepper, own))
        return [each / (work.fraction or 1) for each in own]

    def _inside(self, row: Sequence[float]) -> list[float]:
        with self._stepper.watch:
            return self._loop.local.rows(torch.tensor([row], dtype=torch.float64, device="cpu")).sum(0).tolist()

    def note_loss(self, loss: Tensor, weight: float) -> None:
        """Note the script's own tensor, and the weight with which its backward pass has run."""
        if self._attempt:
            self._attempt.losses.append((loss.data, weight))

    def pass_without_samples(self) -> None:
        """Do what the backward pass would have done, on a machine that has no work in it."""
        reduction = self._stepper.reduction
        if reduction.would_accumulate:
            return
        with plain_arithmetic(self._stepper.flat.device):
            if reduction.averages_workers:
                reduction.average_now()
                return
            for each in self._stepper.flat.parameters:  # a GradScaler needs some
                each.grad = torch.zeros_like(each) if each.grad is None else each.grad

    def is_complete(self) -> bool:
        """Call this after the last backward pass. If it returns False, begin the step again."""
        attempt = self._attempt
        stepper = self._stepper
        if attempt is None or attempt.checked_means == stepper.reduction.means:
            return True
        if stepper.reduction.is_due:
            with plain_arithmetic(stepper.flat.device):
                stepper.reduction.complete()
        attempt.checked_means = stepper.reduction.means
        attempt.busy_s = busy_s(self._worker) - attempt.begun_s
        if self.is_alone or not self._shares_gradients:
            if attempt.own_samples and self.terms.is_free:  # no other loop needs it, and it waits for the GPU
                self.loss = attempt.loss()
            return True
        unused = stepper.reduction.unused
        own = [each / self._loop.local.size for each in self._inside([attempt.loss(), any(unused)])]
        rows = poll(stepper, [*own, self._rates.checksum()])
        if [*rows] != self.deal.ranks:
            if self.terms.may_repeat:
                self.abandon()
                self.begin_step(is_repeat=True)
                return False
            self._loop.peer.say(NOT_REPEATED)
            self._owe(batch for _, rank, batch in attempt.dealt if rank not in rows)
        if len({row[-1] for row in rows.values()}) > 1:
            self._rates.take_first(min(rows))
        total, lacking, _ = added_up(rows)
        self.loss = total / len(rows)
        if lacking == len(rows):  # the optimizer must pass over a parameter that no sample has used
            users = added_up(poll(stepper, self._inside([not each for each in unused])))
            for parameter, count in zip(stepper.reduction.parameters, users, strict=True):
                parameter.grad = parameter.grad if count else None
        return True

    def leave_epoch(self) -> None:
        """A step may go on into the next epoch, which the script's own random numbers must shuffle."""
        self._random.use_scripts()

    def abandon(self) -> None:
        """Forget the running step's work and gradients."""
        if self._attempt is not None:
            self.dealer.agreed.debts.owed = self._attempt.owed
        self._attempt = None
        self._random.use_scripts()
        self._stepper.reduction.begin_again()

    def take(self, step: Callable[[bool], None]) -> None:
        """Take the optimizer's `step`, which may be empty, unless the script has to repeat it."""
        attempt = self._attempt
        if attempt is None or not self.is_complete():
            self.void()
            return
        has_whole_loss = self._show_whole_loss(attempt)
        if attempt.own_samples != attempt.samples:
            self._name_partial([*self.terms.partial, *(() if has_whole_loss else self.terms.of_loss)])
        self._worker.quota = attempt.own_samples / attempt.samples
        self._random.use_scripts()
        step(not (attempt.own_samples or self._shares_gradients))
        self._attempt = None
        self._calls = attempt.calls
        if not self._shares_gradients:
            self.dealer.agreed.debts.unmerged += attempt.dealt
        if self.is_alone and self._shares_gradients and self._loop.transport:
            self._loop.transport.has_synchronized = True
        self._savings.count(attempt, self.deal)
        self._note_step(attempt)
        self._report(split=self._savings.figures(self.deal))

    def _note_step(self, attempt: Attempt) -> None:
        """The first machine never stands by. So if it has long had no samples, it is timed again."""
        self._idle_steps = 0 if attempt.own_samples or self._loop.is_added else self._idle_steps + 1
        if self._idle_steps >= IDLE_STEPS and self._idle_steps.bit_count() == 1 and not self.dealer.settings.quotas:
            self.dealer.speed.forget()
        if self._shares_gradients and not self.is_alone:
            self._past.note(partial(float, self.loss))
        elif attempt.own_samples and attempt.losses:
            self._past.note(Attempt(0.0, [], losses=attempt.losses).loss)

    def _show_whole_loss(self, attempt: Attempt) -> bool:
        """If a mean is the step's only loss, give it the whole batch's value. Scripts decide by it."""
        is_one_mean = len(attempt.losses) == 1 and self.dealer.agreed.cutting.loss != Loss.SUM
        is_known = is_one_mean and self._shares_gradients and not (self.is_alone or self.terms.is_free)
        if is_known:
            attempt.losses[0][0].fill_(self.loss * attempt.new_samples / attempt.samples)  # others may be made up
        return is_known

    def _name_partial(self, names: Sequence[str]) -> None:
        if new := [name for name in names if name not in self._savings.partial]:
            self._savings.partial += new
            self._loop.peer.say(messages.partial(new))

    def void(self) -> None:
        """Note that the script believes in a step that was not taken. `must_repeat` undoes what it does next."""
        self.abandon()
        self._before_repeat = handover.states_of(self._stepper, self._stateful)

    @contextmanager
    def in_vain(self) -> Iterator[None]:
        """Enclose a whole step of the script that must send nothing, and leave no trace."""
        self._random.use_own(self._worker.step)
        self._stepper.reduction.accumulates = True
        yield
        self._stepper.reduction.accumulates = False
        self.must_repeat()

    def must_repeat(self) -> bool:
        if (states := self._before_repeat) is None:
            return False
        self._before_repeat = None
        handover.load_states(self._stepper, self._stateful, states)
        return True

    @property
    def _stateful(self) -> list[handover.Stateful]:
        return [*self._loop.shared, self._loop.handover.side]

    def finish(self) -> None:
        """Name the samples that were lost too late to be made up."""
        self._random.use_scripts()
        if self.has_left or self.dealer.agreed.deal is None:
            return
        debts = self.dealer.agreed.debts
        debts.settle(self._loop.lifecycle.membership.current().members, self._worker.step)
        if debts.owed:
            self._loop.peer.say(f"ENDS WITHOUT {debts.samples:,} samples, for which no later step had room")
        self._report(split=self._savings.figures(self.deal, debts.samples))
