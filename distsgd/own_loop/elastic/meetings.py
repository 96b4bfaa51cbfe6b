"""Finds out whether the other workers call `save()` too. A preemption notice, for one, reaches only one of them."""

from typing import Any

from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.membership import Membership


def announce(membership: Membership, step: int) -> None:
    """Tell the others that this worker averages the model after so many steps."""
    place, last = [step, membership.step == step], membership.activity.meeting  # True at the top of the loop
    membership.activity.meeting = [*place, last[2] + 1 if last[:2] == place else 0]
    membership.beat_now.set()


def do_all_come(membership: Membership) -> bool:
    """Wait until each member has announced the same meeting, or one has gone past it."""
    own = membership.activity

    def is_past(status: dict[str, Any]) -> bool:
        other, step = Activity.of(status), own.meeting[0]
        return other.meeting > own.meeting or other.begun > max(own.begun, step) or status.get("step", 0) > step

    def verdict() -> bool | None:
        names = {*membership.current().members.values()} - {membership.name}
        statuses = [membership.links.peer(name).status for name in names]
        missing = [each for each in statuses if Activity.of(each).meeting != own.meeting]
        if any(map(is_past, missing)):
            return False
        return None if missing else True

    return membership.local.all(membership.wait(verdict, "the others to call save()"))
