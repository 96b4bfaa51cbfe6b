"""Ends a step's computing: finds out whose samples are in the gradient, and gives all machines the same one."""

import json
from collections.abc import Callable
from functools import partial

from torch import Tensor

from distsgd.core.elastic.packing import State
from distsgd.own_loop.ranks.together import gather
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.split_batch.attempt import Attempt, total_of
from distsgd.split_batch.led.messages import Closing
from distsgd.split_batch.led.orders import Closed, Orders
from distsgd.split_batch.logs import Logs, of_whole_batches
from distsgd.split_batch.polling import added_up, inside, poll
from distsgd.split_batch.rates import Rates


class Closer:
    """All processes of the machine call each method together."""

    def __init__(self, orders: Orders) -> None:
        self.orders = orders
        self.dealer = orders.dealer
        self.rates = Rates(orders.loop.stepper)
        self.loss: Tensor | float = 0.0  # of the whole step
        self._logs: list[Logs] = []  # likewise
        self._stepper = orders.loop.stepper
        self._closed: Closed | None = None  # the running step, once an added machine has heard of it
        self._has_asked = False

    def forget(self) -> None:
        self._logs = []
        self._closed = None
        self._has_asked = False

    def delivered(self, attempt: Attempt) -> list[int]:
        """Add up the losses, and return the ranks whose samples are in the gradient."""
        stepper = self._stepper
        reduction = stepper.reduction
        processes = self.orders.loop.local.size
        own = [each / processes for each in inside(stepper, [float(total_of(attempt.losses)), any(reduction.unused)])]
        text = self._take_logs(attempt)
        rows = poll(stepper, [*own, len(text), self.rates.checksum()])
        assert self.dealer.agreed.deal is not None
        total, lacking, has_logs, _ = added_up(rows)
        attempt.kept_loss = total / len(self.dealer.agreed.deal.ranks)
        self.loss = total / len(rows)
        if len({row[-1] for row in rows.values()}) > 1 and not self.orders.are_given:
            self.rates.take_first(min(rows))
        if has_logs:
            texts = poll(stepper, [*text.ljust(int(max(row[2] for row in rows.values())))])
            attempt.gathered_logs += [each for row in texts.values() for each in _logs_in(bytes(map(int, row)))]
            if [*texts] != [*rows]:
                attempt.lacks_counts = True
                return [*texts]
        if lacking == len(rows):  # the optimizer must pass over a parameter that no sample has used
            answers = poll(stepper, inside(stepper, [not each for each in reduction.unused]))
            for parameter, count in zip(reduction.parameters, added_up(answers), strict=True):
                parameter.grad = parameter.grad if count else None
            attempt.lacks_counts |= [*answers] != [*rows]
            return [*answers]
        return [*rows]

    def _take_logs(self, attempt: Attempt) -> bytes:
        """Return those of this machine's processes that have not been gathered, as JSON."""
        if not attempt.gathers_logs:
            return b""
        own, attempt.logs = json.dumps(attempt.logs, default=lambda each: each.tolist()), []
        texts = gather(self._stepper, own)[: self.orders.loop.local.size]
        found = [logs for text in texts for logs in json.loads(text)]
        return json.dumps(found).encode() if found else b""

    def whole_logs(self, attempt: Attempt) -> list[Logs]:
        """Call this once the step is complete. A machine that has not shared all of it has heard them."""
        if self._closed:
            return [Logs(*each) for each in self._closed.closing.logs]
        parts = [*attempt.gathered_logs, *_logs_in(self._take_logs(attempt))]
        self._logs = of_whole_batches(parts, self.dealer.agreed.proofs.of_logs)
        return self._logs

    def keep_work(self, attempt: Attempt, present: list[int]) -> bool:
        """Turn the mean of the `present` machines into a sum to which this one can add the rest, if possible."""
        options = self.dealer.options
        reduction = self._stepper.reduction
        assert reduction.transport is not None
        is_one_sum = reduction.transport.contributors == {tuple(present)} and reduction.means == 1
        is_simple = (
            options.is_free and options.may_add_passes and options.own == options.shape and options.own.processes == 1
        )
        missing = [part for rank, parts in attempt.parts.items() if rank not in present for part in parts]
        if not (is_one_sum and is_simple and missing) or attempt.lacks_counts:
            return False
        with plain_arithmetic(self._stepper.flat.device):
            for each in reduction.parameters:
                if each.grad is not None:
                    each.grad.mul_(len(present) / len(attempt.parts))
        attempt.missing = missing
        attempt.losses = []
        attempt.checked_means = None
        return True

    def hears_first(self) -> bool:
        """Wait until the first machine has closed the step. Return False if it is lost before."""
        if not self._has_asked:
            self._has_asked = True
            with self._stepper.watch:
                self._closed = self.orders.closed()
        if self._closed:
            self.loss = self._closed.closing.loss
        return self._closed is not None

    def close(self, attempt: Attempt, is_empty: bool, saved_s: float) -> None:
        """Tell the added machines how this one takes the step."""
        statistics = self._stepper.flat.statistics()
        gradient = {"gradients": [each.grad for each in self._stepper.reduction.parameters], "statistics": statistics}
        closing: Callable[[], Closing] = partial(self._closing, attempt, is_empty, saved_s)
        with self._stepper.watch:
            self.orders.close(closing, gradient)

    def _closing(self, attempt: Attempt, is_empty: bool, saved_s: float) -> Closing:
        ranks = [rank for rank in attempt.parts if rank not in attempt.absent]
        return Closing(float(self.loss), self.rates.own(), saved_s, attempt.checksum, is_empty, self._logs, ranks, [])

    def follow(self, attempt: Attempt) -> Closing | None:
        """Take the first machine's rates, and its gradient unless this one has it. Return None if that is lost."""
        if not self.hears_first():
            return None
        assert self._closed is not None
        closing = self._closed.closing
        self.rates.take(closing.rates)
        self.orders.added.is_astray |= closing.samples != attempt.checksum
        if closing.pieces:
            self._put(partial(self.orders.gradient_of, self._closed))
        return closing

    def _put(self, read: Callable[[], State]) -> None:
        """The own gradients go first, so this needs no more memory."""
        parameters = self._stepper.reduction.parameters
        for each in parameters:
            each.grad = None
        with self._stepper.watch:
            state = read()
        for parameter, gradient in zip(parameters, state.pop("gradients"), strict=True):
            parameter.grad = None if gradient is None else gradient.to(parameter.device)
        for own, value in zip(self._stepper.flat.statistics(), state["statistics"], strict=True):
            own.copy_(value)


def _logs_in(text: bytes) -> list[Logs]:
    return [Logs(*each) for each in json.loads(text.strip() or b"[]")]
