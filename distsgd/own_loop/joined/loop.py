"""Keeps a checkpoint in the launcher's folder, and does what the launcher and the other commands ask for.

So a script that saves nothing can still be stopped and continued. All processes of a worker call each method together.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.core.elastic import seats
from distsgd.core.elastic.last_step import is_last
from distsgd.core.elastic.shelf import Shelf, Shelved
from distsgd.core.elastic.stored_states import write_state
from distsgd.core.environment import env
from distsgd.core.joined import Joined, Outcome
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.checkpoints import newest_step
from distsgd.own_loop.elastic.handover import Stateful
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.joined.progress import Progress
from distsgd.own_loop.model_state import frozen_keys, join_shards, unwrapped_state
from distsgd.own_loop.steps import plain_arithmetic

SAVES_APART = 20  # a save waits at least so many times as long as the last one has taken


class Order(IntEnum):
    GO_ON = 0
    LEAVE = 1  # alone
    STOP = 2  # with all others


class Calls(NamedTuple):
    """Those of the `DistributedOptimizer`."""

    save: Callable[[Path, Sequence[Stateful], bool], None]
    load: Callable[[Path, Sequence[Stateful]], bool]
    averaged: Callable[[], AbstractContextManager[None]]


class JoinedLoop:
    def __init__(self, loop: ElasticLoop, joined: Joined, calls: Calls) -> None:
        self.loop, self.joined, self.calls, self.worker = loop, joined, calls, loop.worker
        self.progress, self.folder = Progress(loop.stepper), joined.checkpoint / loop.training.folder
        self._save_at_s = env.now() + joined.save_every_s
        self._fetched: set[str] = set()
        self._outcome = Outcome.STARTING
        loop.save_by_s = None

    def begin(self, total: int) -> None:
        """Begin a loop over `steps()`. At first, load this machine's checkpoint unless the script has a newer."""
        loop, step = self.loop, self.worker.step
        self.progress.total = total
        if self._outcome is not Outcome.STARTING:
            return
        is_newer = loop.local.of_first(not step or newest_step(self.folder) > step)
        if is_newer and self.calls.load(self.folder, loop.shared) and self.worker.step:
            loop.peer.say(f"has its checkpoint of step {self.worker.step} in {self.folder}")
        self.report(Outcome.WAITING)

    def report(self, outcome: Outcome) -> None:
        if outcome is not self._outcome and self.loop.local.rank == 0:
            self.joined.report(outcome, self.worker.step)
        self._outcome = outcome

    def obey(self) -> None:
        """Save and exit if that is asked for. Call this before each step, before other workers are let in."""
        loop, order = self.loop, Order.GO_ON
        if loop.transport is None or not loop.takes_part:
            return
        with loop.stepper.watch:
            if loop.local.rank == 0:
                must_stop = loop.place.seats is not None and loop.place.seats.must_stop
                is_agreed = is_last(loop.transport.membership, seats.STOP, self.worker.step, must_stop)
                order = Order.STOP if is_agreed else Order.LEAVE if self.joined.must_leave else order
            order = Order(loop.local.largest(order)[0])
        if order is Order.GO_ON:
            return
        loop.peer.say(f"saves step {self.worker.step} into {self.folder}, and {order.name.lower()}s")
        if order is Order.LEAVE:
            self._save_alone()
        else:
            self.calls.save(self.folder, loop.shared, False)
            loop.lifecycle.end()
            with loop.stepper.watch:
                loop.lifecycle.peers.processes()  # if all have saved in one view, they resume without sending anything
        self.report(Outcome.STOPPED)
        loop.stepper.close()
        raise SystemExit(0)

    def before_step(self) -> None:
        """Call this once the worker is a member. Right after a round, its state stands for all."""
        loop, membership = self.loop, self.loop.lifecycle.membership
        self.report(Outcome.TRAINING)
        loop.notices.saved = self.folder, loop.shared, False
        membership.report = self.progress.report() or membership.report
        if not loop.lifecycle.has_met:
            return
        asked = [each for each in loop.place.seats.fetches if each not in self._fetched] if loop.place.seats else []
        wishes = bool(asked) and membership.leads, env.now() > self._save_at_s
        with loop.stepper.watch:
            must_send, must_save = loop.local.largest(*(each and loop.local.rank == 0 for each in wishes))
        if must_send:
            self._send_model(asked)
        if must_save:
            self._save_alone()

    def _save_alone(self) -> None:
        start_s = env.now()
        try:
            with self.loop.alone():
                self.calls.save(self.folder, self.loop.shared, False)
        except (LoopError, ConfigError) as error:
            self.loop.peer.say(f"COULD NOT SAVE: {error}")
        self._save_at_s = env.now() + max(self.joined.save_every_s, SAVES_APART * (env.now() - start_s))

    def _send_model(self, labels: Sequence[str]) -> None:
        """The training only waits for a copy on the local disk. Frozen weights are left out."""
        loop, flat = self.loop, self.loop.stepper.flat
        self._fetched.update(labels)
        with loop.alone(), self.calls.averaged(), plain_arithmetic(flat.device):
            weights = unwrapped_state(flat.model)
            frozen = {*frozen_keys(weights, flat.model)}
            weights = {key: value for key, value in weights.items() if key not in frozen}
            join_shards(weights, keep=loop.local.rank == 0)
            try:
                shelved = Shelf().put(weights) if loop.local.rank == 0 else None
            except OSError as error:
                loop.peer.say(f"cannot send its model, because TMPDIR has no room for a copy ({reason(error)})")
                return
        if shelved is None:
            return
        for label in labels:
            upload = partial(self._upload, label, shelved, step=self.worker.step, frozen=len(frozen))
            loop.uploads.add(f"{loop.place.store}/{seats.FETCHED}/{label}", self.worker.step, upload)

    def _upload(self, label: str, shelved: Shelved, **about: Any) -> None:
        write_state(self.loop.place.store, f"{seats.FETCHED}/{label}", shelved.pieces(), **about)
