"""Keeps a machine that cannot help out of the training, so that nobody waits for it. It still gets the final model."""

import math
from collections.abc import Callable
from typing import Any

from distsgd.core.elastic.rendezvous import is_fresh
from distsgd.core.environment import env
from distsgd.own_loop.auto.facts import model_bytes
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.prospects import Figures, download_rate, objection
from distsgd.split_batch.quotas import Machine

FIGURES = "speeds"  # in a member's record
STATE_SIZES = 3  # the model, and the two vectors of Adam or of split_local_sgd
LOOK_S = 0.2
TIMING_PAUSE_S = 20.0  # before it times itself again, which costs the others nothing
FIRST_PAUSE_S = 600.0  # before it tries the training again. Later pauses double
SLOWER = 1.3  # it does so at once if the others' steps have become so much longer


class Standby:
    """One machine's waits outside the training. All its processes call each method together."""

    def __init__(self, loop: ElasticLoop, report: Callable[[str | None], None]) -> None:
        self.loop = loop
        self.report = report
        self._why: str | None = None
        self._pause_s = FIRST_PAUSE_S
        self._model_bytes = model_bytes(loop.worker)
        self._bytes_per_s = math.inf
        self._measure_at_s = -math.inf
        self._has_published = False

    def publish(self, dealer: Dealer) -> None:
        """Tell those who wait how fast the members are."""
        stepper = self.loop.stepper
        state_bytes = self._model_bytes * STATE_SIZES
        step_bytes = self._model_bytes * (stepper.method.keeps_workers_equal and not stepper.chooser)
        steps_left = dealer.total - stepper.worker.step
        figures = Figures([*dealer.machines], dealer.step, steps_left, state_bytes, step_bytes, dealer.why_alone)
        membership = self.loop.lifecycle.membership
        membership.report = membership.report | {FIGURES: figures}
        if not self._has_published:
            self._has_published = True
            membership.directory.hurry()
            membership.look_now.set()
        if self._why is not None:
            self._why = None
            self.report(None)

    def holds_back(self, own: Machine) -> bool:
        """Return whether this machine has waited in vain for a chance to help. It should then time itself again."""
        if env.now() > self._measure_at_s and self._members():
            self._bytes_per_s = download_rate(self.loop.place.store, own.rank, self._model_bytes)
            self._measure_at_s = env.now() + FIRST_PAUSE_S
        members = self._members()
        why = self.loop.local.of_first(objection(members, own, self._bytes_per_s) if members else None)
        return why is not None and self._wait(why, TIMING_PAUSE_S)

    def leave(self, why: str, returns_soon: bool) -> bool:
        """Leave the members, and wait. Return whether their training goes on."""
        self.loop.withdraw("gets no work")
        if returns_soon:
            return self._wait(why, TIMING_PAUSE_S)
        self._pause_s *= 2
        return self._wait(why, self._pause_s / 2)

    def _wait(self, why: str, pause_s: float) -> bool:
        loop = self.loop
        if self._why is None:
            loop.peer.say(f"GETS NO WORK, because {why}. It stands by, and gets the final model")
            self._why = why
            self.report(why)
        end_s = env.now() + pause_s
        first_s = None
        while members := loop.local.of_first(self._members()):
            now_s = members.step_s
            first_s = first_s or now_s
            if loop.local.of_first(env.now() > end_s or now_s > SLOWER * first_s):
                return True
            env.sleep(max(LOOK_S, loop.place.store.poll_s))
        return False

    def _members(self) -> Figures | None:
        """Return None if this machine should join, which is also how it exits and how it gets the final model."""
        loop = self.loop
        patient_until_s = say_at_s = env.now() + TIMING_PAUSE_S
        while loop.local.rank == 0:
            try:
                if self._must_join() or not (records := self._living()):
                    return None
                if found := next(filter(None, map(self._figures_in, records)), None):
                    return found
            except OSError:
                if env.now() > patient_until_s:  # joining reports a place that is away
                    return None
            if env.now() > say_at_s:
                say_at_s = math.inf
                loop.peer.say("waits until the others have timed their first steps, to see whether it can help")
            env.sleep(max(LOOK_S, loop.place.store.poll_s))
        return None

    def _living(self) -> list[dict[str, Any]]:
        rendezvous = self.loop.peer.rendezvous
        records = [each for rank, each in rendezvous.records_of_members().items() if rank != self.loop.worker.rank]
        if records and (any(map(is_fresh, records)) or rendezvous.living_members()):
            return records
        rendezvous.newest()  # this raises an error if the place is only away
        return []

    def _figures_in(self, record: dict[str, Any]) -> Figures | None:
        if (row := record.get("report", {}).get(FIGURES)) is None:
            return None
        figures = Figures.of(row)
        others = [each for each in figures.machines if each.rank != self.loop.worker.rank]
        return figures._replace(machines=others) if others else None

    def _must_join(self) -> bool:
        loop = self.loop
        place = loop.place
        must_exit = place.joined and place.seats and (place.joined.must_leave or place.seats.refresh().must_stop)
        return bool(must_exit or loop.notices.held or loop.training.has_finished())
