"""Keeps a worker's `Shares` up to date with the members. All its processes call each function between two steps."""

from distsgd.core.elastic.membership import Membership
from distsgd.own_loop.data.shares import Shares

NOTE = "data"


def compare(shares: Shares, membership: Membership, has_met: bool, is_own: bool) -> None:
    """Tell the others how far this worker is, and raise the floor. Data that `is_own` concerns nobody else."""
    if has_met:
        shares.end_round()
    membership.note(NOTE, shares.progress)
    others = [] if is_own else [name for name in membership.view.members.values() if name != membership.name]
    shares.hear([membership.notes_of(name).get(NOTE) for name in others])


def is_outdated(shares: Shares, membership: Membership) -> bool:
    """Return whether this is the first process, and the members have changed. It does not communicate."""
    return membership.local.rank == 0 and [*membership.current().members] != shares.members


def follow(shares: Shares, membership: Membership) -> None:
    """Share out the data again if the members have changed. The first process may learn of that before the others."""
    members, floor = membership.local.of_first(([*membership.current().members], shares.floor))
    if members != shares.members:
        shares.go_back(members, floor)
