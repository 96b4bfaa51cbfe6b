"""Lets the members agree on where to stop, although only one may want to, and each learns of it at another time.

Each offers the next point that it will reach, and the latest offer wins. A member makes its offer as soon as it hears
another's, in the background, because it may be waiting for a mean that needs the others to go on first.
Until one wants to stop, nothing is sent.
"""

from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.roster import OFFERS
from distsgd.core.environment import env


def is_last(membership: Membership, kind: str, point: int, is_wanted: bool) -> bool:
    """Return whether all stop at this point, such as a step. Call this at each one, in the worker's first process."""
    with membership.changed:
        if is_wanted:
            membership.offer(kind, point)
        membership.passed[kind] = point
        if kind not in membership.notes.get(OFFERS, {}):
            return False

    def latest() -> int | None:
        names = {*membership.current().members.values()} - {membership.name}
        offers = [each.get(OFFERS, {}).get(kind) for each in (membership.notes, *map(membership.notes_of, names))]
        return None if None in offers else max(offers)

    return point >= membership.wait(latest, "the others to agree on the last step")


def hears_offer(membership: Membership, kind: str) -> bool:
    """Wait for a while, so as not to pass the point at which another member is about to stop."""
    deadline_s = env.now() + membership.settings.detection_s

    def answer() -> bool | None:
        return True if kind in membership.notes.get(OFFERS, {}) else False if env.now() > deadline_s else None

    return membership.wait(answer, "the first machine to stop too")
