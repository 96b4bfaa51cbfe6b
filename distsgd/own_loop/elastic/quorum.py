"""Decides whether the workers that are there may begin, if no living worker has a state."""

from distsgd.core.elastic import timing
from distsgd.core.elastic.rendezvous import NO_VIEW
from distsgd.core.elastic.seats import SILENT_S, living
from distsgd.core.elastic.settings import PeerSettings, named
from distsgd.core.environment import env
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.ranks.watch import log

BEFORE_TRAINING = "starting", "restarting", "finished"  # the last: between two trainings of one command
IF_FORWARDED = "If that port is forwarded to this machine, give rank 0 tcp://0.0.0.0:PORT"


class Quorum:
    """In a used folder, only all workers together may begin from fresh weights.

    `has_state` says that this worker has a checkpoint. `follows_another` says that an earlier training finished.
    A worker that `may_load` a newer checkpoint does that first.
    """

    def __init__(self, seat: PeerSettings, has_state: bool, follows_another: bool, may_load: bool = False) -> None:
        self.may_load, self.is_asked = may_load, False
        self.seat, self.has_state, self.follows_another = seat, has_state, follows_another
        self._begun_s, self._patience_s = env.now(), min(timing.START_S, seat.timeout_s)
        self._gone_s: float | None = None  # when this worker saw that all members are gone
        self._has_said = self._has_told_of_doubt = False
        self._starting: list[int] = []  # machines of `distsgd join`
        self._look_at_s = env.now()

    def is_late(self) -> bool:
        """Return whether this worker belongs to the finished training. All workers would have come to a new one."""
        has_waited = env.now() - self._begun_s > self._patience_s
        return self.follows_another and has_waited and self.seat.rendezvous.newest() is NO_VIEW

    def holds(self, count: int) -> bool:
        """It is only asked while no living worker has a state."""
        seat, self.is_asked = self.seat, True
        if self.may_load:
            return False
        if count >= seat.enough and not self._defers_to_first():
            return True
        if self._is_one_starting():
            self._begun_s = env.now()
            return False
        if seat.seats is not None and not self.has_state and seat.rendezvous.newest() is NO_VIEW:
            if env.now() - self._begun_s > seat.timeout_s:
                problem = f"only {count} of {seat.enough} machines have come within timeout_s={seat.timeout_s:g}"
                raise ConfigError("--machines", seat.enough, problem, f"start the others with {seat.rendezvous}")
            return False
        if count == 1 and getattr(seat.rendezvous.store, "is_in_doubt", False):  # the real server may only be away
            if env.now() - self._begun_s > seat.timeout_s:
                problem = f"nothing has reached rank 0 at {seat.rendezvous} within timeout_s={seat.timeout_s:g}"
                raise LoopError(f"{problem}; check the address, open its port, and start the other workers")
            if env.now() - self._begun_s > self._patience_s and not self._has_told_of_doubt:
                self._has_told_of_doubt = True
                seat.say(f"cannot reach itself at {seat.rendezvous}, so it does not begin alone. {IF_FORWARDED}")
            return False
        if seat.rendezvous.newest() is NO_VIEW:
            return not self.follows_another
        self._gone_s = self._gone_s or env.now()
        if (waited_s := env.now() - self._gone_s) < self._patience_s:  # another may have a newer checkpoint
            return False
        if self.has_state:
            return True
        problem = f"all workers in {seat.rendezvous} are gone, and {seat.title} has no checkpoint"
        if waited_s > seat.timeout_s:
            remedy = "load one before steps()" if seat.seats is None else "start a worker that has one"
            raise LoopError(f"{problem}; {remedy}, or start all {seat.enough} workers to begin again")
        if not self._has_said:
            self._has_said = True
            log.warning("distsgd: %s, so it waits for the others", problem)
        return False

    def _defers_to_first(self) -> bool:
        """An added machine must not begin anew, because the one that has started alone may come with a checkpoint."""
        seat = self.seat
        if seat.seats is None or seat.enough > 1 or seat.rank == 0 or self.has_state:
            return False
        return seat.rendezvous.newest() is not NO_VIEW or 0 in living(seat.seats.store, is_quick=True)

    def _is_one_starting(self) -> bool:
        """Return whether another launcher lives whose script has not come yet. It may download for hours."""
        seat = self.seat
        if seat.seats is not None and env.now() >= self._look_at_s:
            states = {rank: each.get("state") for rank, each in living(seat.seats.store, is_quick=True).items()}
            starting = [rank for rank in sorted(states) if rank != seat.rank and states[rank] in BEFORE_TRAINING]
            if starting and starting != self._starting:
                seat.say(f"waits for {named(starting)}, whose script has not reached the training yet")
            self._starting = starting
            self._look_at_s = env.now() + SILENT_S
        return bool(self._starting)
