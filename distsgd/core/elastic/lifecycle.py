"""How a worker joins, lets others in, ends and leaves. `run-experiment` and a user's loop both go through this.

They differ in what a state holds, and in who may begin. `Stage` names the stages of each life.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, Protocol

from distsgd.algorithms.compression.encoding import Compression
from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.admitting import Background, Light, admit
from distsgd.core.elastic.feeding import Feeds
from distsgd.core.elastic.following import Follower, Known
from distsgd.core.elastic.guard import Model
from distsgd.core.elastic.joining import join
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.newest import newest_of_all
from distsgd.core.elastic.packing import State, unpacked
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.rounds import Marked, RoundLog, Vectors, mark_of
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.elastic.transfer import MakeRoom
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.environment import env
from distsgd.core.real.worker import RealWorker
from distsgd.core.survival import gossips, shares_optimizer


class CatchingUp(Protocol):
    """What a caller supplies so that a returning worker gets only what it lacks."""

    def rules(self) -> State:
        """Describe the method, for another worker's `method_in`."""

    def method_in(self, rules: State) -> tuple[Any, Compression | None]: ...

    def light_state(self) -> State:
        """Return a state that leaves out what the receiver can do without."""

    def own_vectors(self) -> Vectors:
        """Return the vectors from which this worker could replay rounds. They may be none."""


class Readiness(NamedTuple):
    """Two flags that decide on a handover. Each holds for a worker if it holds in any of its processes."""

    is_inside_round: int  # so its state does not stand for all
    is_wanted: int  # a worker is missing, or a checkpoint is due


@dataclass
class _Returns:
    """The handovers to one rank that have followed each other closely."""

    count: int = 0
    calm_s: float = float("-inf")  # from then on, the last one has cost little of the time since


class Lifecycle:
    """All processes of a worker call each method together. `state` and `model` are only called between two steps."""

    def __init__(
        self,
        worker: RealWorker,
        state: Callable[[], State],
        model: Callable[[], Model],
        catching_up: CatchingUp | None = None,
    ) -> None:
        self.worker, self.state, self.model, self.catching_up = worker, state, model, catching_up
        self.transport: ElasticTransport | None = None  # from joining until leaving
        self.follower: Follower | None = None  # while it joins
        self.has_met = False  # the others, in the last step. So its state stands for all
        self._feeds: Feeds | None = None
        self._last_shared: Marked | None = None  # of its last life
        self._returns: dict[int, _Returns] = {}

    @property
    def membership(self) -> Membership:
        assert self.transport is not None
        return self.transport.membership

    @property
    def peers(self) -> PresentPeers:
        assert self.transport is not None
        return PresentPeers(self.transport)

    def join(self, settings: PeerSettings, **terms: Any) -> tuple[Membership, State | int] | None:
        """Wait to become a member, and then call `enter`. `joining.join` explains the terms and the result."""
        if self.catching_up is not None:
            self.follower = Follower(self.worker, self.catching_up.method_in, self._known(self.catching_up))
        try:
            return join(settings, **terms, not_before_s=self.worker.faults.returns_s, follower=self.follower)
        finally:
            self.follower = None

    def enter(self, membership: Membership) -> ElasticTransport:
        self.transport, self._last_shared = ElasticTransport(self.worker, membership), None
        if self.catching_up is not None:
            self.worker.round_log = log = RoundLog(self.worker, membership)
            self._feeds = Feeds(membership, log, self.catching_up.rules)
        return self.transport

    def newest(self, state: Callable[[], State], make_room: MakeRoom = None, saved_with: object = None) -> State:
        """Return the state with which workers that begin together go on."""
        assert self.transport is not None
        return newest_of_all(self.transport, state, make_room, saved_with)

    def readiness(self, is_settled: bool = True, saves: bool = False) -> Readiness:
        """Return what this process sees. It `is_settled` unless the method has begun a mean for the next step."""
        assert self.transport is not None
        has_met = gossips(self.worker.algorithm) or (self.transport.has_synchronized and is_settled)
        return Readiness(not (has_met and self.worker.step > 0), saves or not self.membership.misses_nobody)

    def between_steps(self, agreed: Readiness | None = None, saves: bool = False) -> bool:
        """Return whether this worker may `admit` others, and save for all. Its processes may have `agreed` already."""
        transport, worker = self.transport, self.worker
        assert transport is not None
        self.membership.step = worker.step
        if self._feeds is not None and worker.step > 0:
            self._feeds.serve()
        agreed = agreed or Readiness(*transport.local.largest(*self.readiness(saves=saves)))
        transport.has_synchronized = False
        self.has_met = not agreed.is_inside_round
        return transport.guard.may_hand_over(self.model if self.has_met and agreed.is_wanted else None, worker.step)

    def admit(self, background: Background | None = None, held_back: Collection[int] = ()) -> float | None:
        """Let waiting workers in, unless they are `held_back`. Return how long that has taken, if there were any."""
        worker, light = self.worker, None
        start_s, clock_s = env.now(), worker.clock.host_s()
        if self.catching_up and self._feeds and not shares_optimizer(worker.algorithm):
            light = Light(self.catching_up.light_state, self._feeds)
        often = {rank: each for rank, each in self._returns.items() if each.count >= timing.FREE_RETURNS}
        ranks = admit(
            self.membership,
            self.state,
            from_neighbour=gossips(worker.algorithm),
            padding=worker.wire.padding,
            light=light,
            held_back=[*held_back, *(rank for rank, each in often.items() if start_s < each.calm_s)],
            background=background,
        )
        if not ranks:
            return None
        worker.missed.time_s += (taken_s := worker.clock.host_s() - clock_s)
        for rank in ranks if self.membership.team is None else ():
            self._count_return(rank, start_s)
        return taken_s

    def end(self) -> None:
        """Note that this worker has taken its last step. The others may now leave, and must not go on."""
        self.membership.step = self.worker.step
        self.membership.reach(Stage.ENDING)

    def leave(self) -> None:
        if isinstance(log := self.worker.round_log, RoundLog):
            self._last_shared = log.last_shared
        if self.transport is not None:
            self.transport.close()
        self.transport = self._feeds = self.worker.round_log = None

    def _known(self, catching_up: CatchingUp) -> Known:
        known: dict[int, Callable[[], Vectors]] = {}
        if shelved := self._last_shared:
            known[shelved.mark] = lambda: unpacked(shelved.content.pieces())["vectors"]
        if own := catching_up.own_vectors():
            known[mark_of(own)] = partial(_copied, catching_up.own_vectors)
        return known

    def _count_return(self, rank: int, start_s: float) -> None:
        """A worker in a crash loop may take only a small share of the others' time."""
        returns, pause_s = self._returns.setdefault(rank, _Returns()), timing.CALM_HANDOVERS * (env.now() - start_s)
        returns.count = returns.count + 1 if start_s < returns.calm_s + pause_s else 1
        returns.calm_s = env.now() + pause_s
        if returns.count == timing.FREE_RETURNS and pause_s > timing.SHORT_WAIT_S:
            self.membership.settings.say(
                f"has handed its state to worker {rank} {returns.count} times in a row, while all waited. "
                f"If that worker fails again, it has to wait {pause_s:.0f} s between its returns"
            )


def _copied(vectors: Callable[[], Vectors]) -> Vectors:
    return {name: x.to("cpu", copy=True) for name, x in vectors().items()}
