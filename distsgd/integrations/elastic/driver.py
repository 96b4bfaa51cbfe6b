"""Runs `optimizer.steps()` for a framework that owns the loop. All processes of a machine call each method together."""

import itertools
import json
import math
import signal
import sys
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.core.elastic.last_step import is_last
from distsgd.core.elastic.peers import PresentPeers
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.own_loop.elastic.handover import Stateful
from distsgd.own_loop.fingerprints import fingerprint
from distsgd.own_loop.flat_model import local, reshard
from distsgd.own_loop.optimizer import DistributedOptimizer

END = "end"
EDITED = (
    "keeps what the script has changed in the mean model. Some methods discard most of it: see docs/compatibility.md"
)


class Driver:
    """`shared` and the model go to a returning machine. A machine is refused unless it has the same `compared`."""

    def __init__(
        self,
        optimizer: DistributedOptimizer,
        loader: SharedLoader,
        total: int | None,
        shared: Sequence[Stateful],
        compared: Mapping[str, object],
    ) -> None:
        assert optimizer._membership is not None
        self.optimizer, self.loop, self.stepper = optimizer, optimizer._membership, optimizer._stepper
        self.total, self.shared, self.worker = total, shared, self.stepper.worker
        described = self.loop.local.of_first(loader.described() if self.loop.local.rank == 0 else {})
        self.loop.settings |= described | {key: str(value) for key, value in compared.items()}
        if optimizer._joined and loader.has_own_data:
            own_data = self.loop.local.of_first(loader.own_data() if self.loop.local.rank == 0 else "")
            optimizer._joined.note_data(own_data, None)
        self.loop.notices.always_saves = True
        self.use(loader)
        self._steps, self._shown = self._all_steps(), ExitStack()
        self._step: int | None = None  # the last that has begun
        self._point, self._wants_to_end = -1, False
        self._loss: Tensor | float = 0.0
        self.is_shown = False
        self._as_shown: list[int] = []  # the fingerprints of the parameters
        self._edited_at: int | None = None  # the step

    def use(self, loader: SharedLoader) -> None:
        self.loader, loader.shares, self.stepper.shares.is_used = loader, self.stepper.shares, True

    @property
    def is_inside_step(self) -> bool:
        return self._step == self.worker.step and not self.is_over

    @property
    def is_over(self) -> bool:
        return self.worker.is_over or self.stepper.is_closed

    def begin_step(self) -> None:
        """Join, or let others in, unless this step has begun. The shared objects may then be at another step."""
        self.hide_average()
        if self.is_inside_step or self.is_over:
            return
        if self.optimizer._joined:
            self.optimizer._joined.progress.loss = self._loss if isinstance(self._loss, Tensor) else None
        self._step, self._loss = next(self._steps, None), 0.0
        self.loader.is_over = self.is_over

    def note_loss(self, loss: Any) -> None:
        """Add the loss of one backward pass."""
        if isinstance(loss, Tensor):
            self._loss = self._loss + loss.detach()

    def show_average(self, *copies: nn.Module) -> None:
        """Put the machines' average into the model until the next batch. It stays this machine's if they train on."""
        if not (self.is_shown or self.is_over):
            self._shown.enter_context(self.optimizer._averaged(*copies, only_reads=True))
            self.is_shown, self._as_shown = True, [*map(fingerprint, self._parameters())]

    def hide_average(self) -> None:
        """Put this machine's model back, unless the script has changed the average, as by pruning it."""
        was_shown, self.is_shown = self.is_shown, False
        is_edited = was_shown and [*map(fingerprint, self._parameters())] != self._as_shown
        edited = [each.clone() for each in self._parameters()] if is_edited else []
        self._shown.close()
        if is_edited:
            for parameter, value in zip(self._parameters(), edited, strict=True):
                parameter.copy_(value)
            if self._edited_at is None:
                self.loop.peer.say(EDITED)
            self._edited_at = self.worker.step

    def _parameters(self) -> list[Tensor]:
        reshard(self.stepper.flat.model)
        return [local(each).detach() for each in self.stepper.flat.parameters]

    @contextmanager
    def averaged(self, *copies: nn.Module) -> Iterator[None]:
        was_shown = self.is_shown
        self.show_average(*copies)
        try:
            yield
        finally:
            if not was_shown:
                self.hide_average()

    def mean_of(self, metrics: Mapping[str, Any]) -> dict[str, float]:
        """Return the machines' mean of each number, so that all decide alike. Call this while the average is shown."""
        own = {key: float(value) for key, value in metrics.items() if _is_number(value)}
        theirs = self.gather(own)
        found = {key: [each[key] for each in theirs.values() if key in each] for key in own}
        return {key: each[0] if len({*each}) == 1 else sum(each) / len(each) for key, each in found.items()}

    def gather(self, value: Any) -> dict[int, Any]:
        """Return the JSON value of each machine that is at the same place in the loop, by rank."""
        peers, text = self.worker.peers, json.dumps(value).encode()
        if self.is_over or not isinstance(peers, PresentPeers):
            return {self.worker.rank: value}
        with self.stepper.watch:
            longest = max(int(row) for row in peers.table([len(text)]).values())
            rows = peers.table([*text.ljust(longest)], torch.uint8)
        size = self.loop.local.size
        return {rank // size: json.loads(bytes(row.tolist())) for rank, row in rows.items() if rank % size == 0}

    def must_end(self, is_wanted: bool) -> bool:
        """Return whether all machines end here. Call this after each step, and again if that has ended an epoch.

        If a signal has made the framework want to stop, only this machine exits.
        """
        loop, step = self.loop, self.worker.step
        if is_wanted and loop.notices.was_delivered:
            self.close()
            sys.exit(128 + signal.SIGTERM)
        self._wants_to_end |= is_wanted
        if self.is_over or loop.transport is None:
            return self._wants_to_end
        if self.is_inside_step:
            return False
        self._point = 2 * step + (self._point // 2 == step)
        with self.stepper.watch:
            ends = loop.local.rank == 0 and is_last(loop.transport.membership, END, self._point, self._wants_to_end)
            return bool(loop.local.largest(ends)[0])

    def finish(self, *copies: nn.Module) -> None:
        self.hide_average()
        if not self.is_over and self.loop.local.largest(self._edited_at == self.worker.step)[0]:
            self.stepper.keep_weights()
        self._steps.close()
        self.optimizer.finish(*copies)

    def close(self) -> None:
        """Leave without finishing, so that the others need not wait for this process to exit."""
        self.is_shown = False
        self._shown.close()
        self._steps.close()
        self.stepper.close(drain=False)

    def _all_steps(self) -> Generator[int, None, None]:
        """A framework may take more steps than it has expected."""
        for total in itertools.chain([self.total] if self.total else [], [sys.maxsize]):
            yield from self.optimizer.steps(total, *self.shared)


def _is_number(value: Any) -> bool:
    is_scalar = isinstance(value, Tensor) and value.numel() == 1
    return is_scalar or (isinstance(value, int | float) and not isinstance(value, bool) and value != math.inf)
