"""Finds out which workers come to the same place in the script, such as a `save()` or the end.

A preemption notice, for one, reaches only one of them. Heartbeats carry the announcements.
"""

from enum import IntEnum
from typing import Any

from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.membership import Membership

HAS_ENDED = "has ENDED THE TRAINING"


class Purpose(IntEnum):
    """What the workers will exchange. Those with different purposes have not met."""

    GATHER = 0
    AVERAGE = 1
    CHOOSE = 2


def announce(membership: Membership, step: int, purpose: Purpose = Purpose.AVERAGE) -> None:
    """Tell the others that this worker wants to meet them after so many steps."""
    place, last = [step, membership.step == step], membership.activity.meeting  # True at the top of the loop
    membership.activity.meeting = [*place, last[2] + 1 if last[:2] == place else 0, int(purpose)]
    membership.beat_now.set()


def announce_end(membership: Membership, step: int) -> None:
    """This compares as later than any meeting after that step, so nobody waits there for this worker."""
    membership.activity.meeting = [step + 1]
    membership.beat_now.set()


def do_all_come(membership: Membership) -> bool:
    """Wait until each member has announced the same meeting, or one has gone past it."""

    def verdict() -> bool | None:
        missing = _missing(membership).values()
        if any(_is_past(membership, each) for each in missing):
            return False
        return None if missing else True

    return membership.local.all(membership.over_link(lambda: membership.wait(verdict, "the others to call save()")))


def who_comes(membership: Membership) -> list[int] | None:
    """Wait until each member has come to this meeting or gone past it. Return who has come, or None if all have."""

    def verdict() -> list[int] | None:
        missing = _missing(membership)
        if not all(_is_past(membership, each) for each in missing.values()):
            return None
        return [rank for rank in membership.current().members if rank not in missing] if missing else []

    is_first = membership.local.rank == 0
    return membership.local.of_first(membership.wait(verdict, "the others' scripts") if is_first else []) or None


def end_for_all(membership: Membership, step: int) -> list[int]:
    """Leave out the members that train on beyond this worker's end, and return them. They take its final model."""
    why = f"the script of worker {membership.rank} {HAS_ENDED} at step {step}"

    def verdict() -> list[int] | None:
        missing = _missing(membership)
        return [*missing] if all(_trains_on(membership, each, step) for each in missing.values()) else None

    before = membership.over_link(lambda: membership.view.members)
    while membership.local.rank == 0 and (ranks := membership.wait(verdict, "the others to end too")):
        view = membership.view
        staying = {rank: name for rank, name in view.members.items() if rank not in ranks}
        if membership.name in staying.values() and not membership.change(view, staying, why):
            if membership.outage.problem:
                membership.leave_out({*view.members.values()} - {*staying.values()})
            membership.pause()
    membership.adopt(membership.local.of_first(membership.stored))
    return [rank for rank in before if rank not in membership.view.members and HAS_ENDED in membership.stored.why]


def ends_too(membership: Membership, rank: int, step: int) -> bool:
    """Wait until this member has come to the end as well, is gone, or trains on. Return False in the last case."""

    def verdict() -> bool | None:
        if (status := _missing(membership).get(rank)) is None:
            return True
        return False if _trains_on(membership, status, step) else None

    is_first = membership.local.rank == 0
    return membership.local.of_first(is_first and membership.wait(verdict, "the first machine to end too"))


def _trains_on(membership: Membership, status: dict[str, Any], step: int) -> bool:
    """All scripts may end inside a step that they have begun, as after a batch that they only accumulate."""
    other = Activity.of(status)
    is_ahead = other.meeting > membership.activity.meeting or status.get("step", 0) > membership.step
    return is_ahead or _has_sent_more(membership.activity, other, step)


def _has_sent_more(own: Activity, other: Activity, step: int) -> bool:
    return other.begun > max(own.begun, step) or other.last_sum > max(own.last_sum, [step + 1])


def _missing(membership: Membership) -> dict[int, dict[str, Any]]:
    """Return the statuses of the members that have not announced this worker's meeting."""
    names = {rank: name for rank, name in membership.current().members.items() if name != membership.name}
    statuses = {rank: membership.links.peer(name).status for rank, name in names.items()}
    return {rank: each for rank, each in statuses.items() if Activity.of(each).meeting != membership.activity.meeting}


def _is_past(membership: Membership, status: dict[str, Any]) -> bool:
    own = membership.activity
    other = Activity.of(status)
    step = own.meeting[0]
    return other.meeting > own.meeting or _has_sent_more(own, other, step) or status.get("step", 0) > step
