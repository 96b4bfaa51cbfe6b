"""How a worker joins: with the others at the start, or later with the state of a living worker."""

import time
from collections.abc import Callable

from distsgd.core.elastic.connections import Padding, Peer
from distsgd.core.elastic.membership import Membership, PeerSettings, named
from distsgd.core.elastic.packing import State as State
from distsgd.core.elastic.packing import packed
from distsgd.core.elastic.rendezvous import NO_VIEW
from distsgd.core.elastic.spool import Spool
from distsgd.core.elastic.transfer import BrokenTransferError, MakeRoom, Transfer, collected, opened
from distsgd.errors import RunFailedError

START_S = 60.0  # a run starts without the workers that have not appeared by then; they join later
DEAD_AFTER = 3  # all workers count as dead if no record has changed for this many times detection_s
SHORTEST_DEATH_S = 4.0  # even if their records are gone, because reading a record may fail once


def join(
    seat: PeerSettings,
    checkpoint: Callable[[], int | None],
    is_over: Callable[[], bool],
    are_enough: Callable[[int], bool] = lambda _: True,
    make_room: MakeRoom = None,
) -> tuple[Membership, State | int] | None:
    """Return this worker's membership and a living worker's state, or the step of the checkpoint at which all begin.

    `checkpoint` returns the step of the newest checkpoint. If `is_over` becomes true first, this returns None.
    If no living worker has a state, `are_enough` says whether so many workers may begin without the others.
    `make_room` drops this worker's own state. It is only called once the whole of another has arrived.
    All processes of the worker must call this. The first one decides.
    """
    signs, local = _SignsOfLife(seat), seat.local
    while not local.of_first(is_over()):
        membership = Membership(seat)
        try:
            is_admitted = _is_admitted(membership, signs, checkpoint, is_over, are_enough)
            start = _first_state(membership, make_room) if is_admitted else None
            if local.all(start is not None):
                membership.has_state = True
                return membership, opened(start, local, make_room) if isinstance(start, dict | Spool) else start or 0
        except BaseException:
            membership.close()
            raise
        membership.close()  # try again with a new name and new connections
    return None


def admit(
    team: Membership, state: Callable[[], State], *, from_neighbour: bool, padding: Padding = lambda _: []
) -> list[int]:
    """Send this worker's state to the waiting workers that it is responsible for, and return their ranks.

    The first member is responsible, or in gossip the next one in rank. The others need not agree on anything: they
    cannot finish their next mean without this worker, and it has entered the new view by then.
    The state is read from the live tensors, so this returns only when it is sent or its receivers are gone.
    """
    view, local = team.view, team.local

    def donor(rank: int) -> int:
        return min(view.members, key=lambda member: (member - rank) % team.settings.size if from_neighbour else member)

    decides = local.rank == 0 and view.members.get(team.rank) == team.name
    mine = {rank: name for rank, name in team.waiting().items() if donor(rank) == team.rank} if decides else {}
    if local.all(not mine):
        return []
    pieces = packed(local.to_send(state()))
    local.all(True)  # no process has a pending mean any more, which would wait for the new members
    is_accepted = decides and team.change(view, view.members | mine, f"{named([*mine])} joined")
    mine = local.of_first(mine if is_accepted else {})
    team.refresh()
    transfer = Transfer(team, ("state",), lambda peer: peer.is_lost or not team.are_members(team.name, peer.name))
    transfer.send(pieces, [*mine.values()], padding)
    local.all(True)  # the other processes wait here, and not in the next step's NCCL, whose timeout may be shorter
    return [*mine]


class _SignsOfLife:
    """Watches the members' records. They tell a worker that is cut off from one whose peers are all dead."""

    def __init__(self, settings: PeerSettings) -> None:
        self.settings, self.times, self.changed_s = settings, list[object](), time.monotonic()

    def dead_for_s(self, members: dict[int, str], reachable: dict[int, str]) -> float:
        """Return for how long all members have counted as dead. It is negative while one may be alive."""
        records = ((name, self.settings.rendezvous.record(rank)) for rank, name in members.items())
        times: list[object] = [record["time"] for name, record in records if record.get("name") == name]
        if times != self.times or not {*members.values()}.isdisjoint(reachable.values()):
            self.times, self.changed_s = times, time.monotonic()
        patience_s = max(2 * SHORTEST_DEATH_S, DEAD_AFTER * self.settings.detection_s) if times else SHORTEST_DEATH_S
        return time.monotonic() - self.changed_s - patience_s


def _is_admitted(
    membership: Membership,
    signs: _SignsOfLife,
    checkpoint: Callable[[], int | None],
    is_over: Callable[[], bool],
    are_enough: Callable[[int], bool],
) -> bool:
    """Wait until this worker is a member. Return False if it must try again with a new name."""
    settings, begun_s, local = membership.settings, time.monotonic(), membership.local
    connected_s, is_in_vain = begun_s, False
    while True:
        is_member, must_retry = local.of_first((membership.is_member, is_in_vain))  # often, so that no wait times out
        if is_member or must_retry:
            return is_member
        if local.rank > 0:
            continue
        view, reachable = membership.view, membership.reachable()
        if membership.failure is not None:
            raise membership.failure
        may_begin = reachable and signs.dead_for_s(view.members, reachable) > 0  # others may be counting on this name
        if may_begin or {*view.members.values()} <= {*reachable.values()}:
            connected_s = time.monotonic()
        if is_in_vain := is_over() or time.monotonic() - connected_s > 2 * DEAD_AFTER * settings.detection_s:
            continue
        everyone = reachable | {membership.rank: membership.name}
        for_the_rest_s = settings.detection_s if len(everyone) < settings.size else 0.0
        if view is NO_VIEW:
            is_time = len(everyone) == settings.size or time.monotonic() - begun_s > min(START_S, settings.timeout_s)
            if is_time and are_enough(len(everyone)) and membership.refresh() is NO_VIEW:
                membership.change(view, everyone, f"{named(sorted(everyone))} started", checkpoint() or 0)
        elif signs.dead_for_s(view.members, reachable) > for_the_rest_s and are_enough(len(everyone)):
            if is_over() or membership.refresh() is not view:
                continue
            if (step := checkpoint()) is None:
                raise RunFailedError(
                    "all workers that had the current state are gone, and there is no checkpoint, so the same command "
                    "starts from step 0. With checkpoint_every, a run survives this from its first average on"
                )
            why = f"{named(sorted(everyone))} resumed{f' from step {step}' * bool(step)}"
            membership.change(view, everyone, why, step)
        with membership.changed:
            membership.changed.wait(membership.beat_s)


def _first_state(membership: Membership, make_room: MakeRoom) -> State | Spool | int | None:
    """Return what a new member begins with, or None if it is excluded again or its donor fails."""
    rendezvous, entered, own = membership.settings.rendezvous, membership.refresh(), membership.name
    if own not in entered.members.values():
        return None
    while entered.number and own in (before := rendezvous.view(entered.number - 1)).members.values():
        entered = before
    if entered.start is not None:
        return entered.start
    assert entered.by is not None

    def is_off(donor: Peer) -> bool:
        return membership.is_silent(donor) or not membership.are_members(own, donor.name)

    try:
        return collected(Transfer(membership, ("state",), is_off).receive(entered.members[entered.by]), make_room)
    except BrokenTransferError:
        return None
