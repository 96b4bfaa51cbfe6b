"""Under a split batch, one machine owns the job: its script decides, and only its files and uploads count.

That is the first machine. If it is lost, the lowest of the others stands in until it returns.
"""

from collections.abc import Callable
from contextlib import suppress

from distsgd.core.elastic import seats, timing
from distsgd.core.elastic.hanging import Hanging
from distsgd.core.elastic.membership import Membership
from distsgd.core.environment import env
from distsgd.core.meeting.store import get_json
from distsgd.own_loop.elastic.place import Place

FIRST = 0  # the rank of the first machine
LOOK_S = 0.2
WAITS = "waits for the first machine, which owns the job. If that is gone, this one takes over within %.0f s"
STANDS_IN = "TAKES OVER the job at step %d, because the first machine is away. Its files and uploads count from now on"
HANDS_BACK = "hands the job back at step %d"


class Ownership:
    """One machine's view of that. All its processes call each method together."""

    def __init__(self, place: Place, say: Callable[[str], None]) -> None:
        self.place = place
        self.say = say
        self.rank = FIRST  # of the owner
        self.hanging = Hanging(place.detection_s)
        self.stood_in: list[list[int]] = []  # each time that this machine did: the first step, and the last so far

    @property
    def is_mine(self) -> bool:
        return self.rank == self.place.worker

    def lacks_first(self, membership: Membership) -> bool:
        """Nobody else may miss it, because a machine that has retired is no longer expected."""
        return self.rank == FIRST and FIRST not in membership.view.members

    def wait_for_first(self, membership: Membership, admit: Callable[[], object], must_go: Callable[[], bool]) -> None:
        """Take no step without the first machine, until it counts as lost. It would lack the files of such steps."""
        if self.rank != FIRST or self.place.worker == FIRST:
            return
        local = membership.local
        watch = _Watch(self.place)
        is_lost = False
        while not is_lost and local.of_first(membership.is_member and FIRST not in membership.view.members):
            is_lost, is_interrupted = local.of_first((local.rank == 0 and watch.is_lost(self.say), must_go()))
            if is_interrupted:
                return
            with membership.activity.uploading():  # so nobody takes this machine for stuck
                env.sleep(0 if is_lost else max(LOOK_S, self.place.store.poll_s))
            admit()
        if is_lost:
            self.rank = -1

    def follow(self, membership: Membership, step: int) -> None:
        """Call this before each step."""
        was_mine = self.is_mine
        if self.rank != FIRST:
            self.rank = membership.local.of_first(min(membership.view.members, default=self.rank))
        membership.hanging = self.hanging if self.is_mine else None
        self.hanging.begin_step(env.now())
        if self.place.worker == FIRST:
            return
        if self.is_mine and not (was_mine and self.stood_in):
            self.stood_in.append([step, step])
            self.say(STANDS_IN % step)
        elif was_mine and not self.is_mine:
            self.say(HANDS_BACK % step)
        if self.is_mine:
            self.stood_in[-1][1] = step + 1


class _Watch:
    """The signs of life of the first machine's launcher, which may be starting its script again."""

    def __init__(self, place: Place) -> None:
        self.place = place
        self._begun_s = self._seen_s = env.now()
        self._time: object = None
        self._has_said = False

    def is_lost(self, say: Callable[[str], None]) -> bool:
        record = {}
        with suppress(OSError):
            record = get_json(self.place.store, seats.key_of(FIRST))
        if record.get("has_ended"):
            return True
        now_s = env.now()
        if record.get("time", self._time) != self._time:
            self._time = record["time"]
            self._seen_s = now_s
        patience_s = timing.FIRST_LOST_AFTER * self.place.detection_s
        if now_s - self._begun_s > timing.SHORT_WAIT_S and not self._has_said:
            self._has_said = True
            say(WAITS % patience_s)
        return now_s - self._seen_s > patience_s or now_s - self._begun_s > self.place.timeout.total_seconds()
