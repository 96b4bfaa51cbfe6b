"""How a member lets waiting workers in. `joining` has their side."""

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import NamedTuple, Protocol

from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.connections import Padding
from distsgd.core.elastic.feeding import Feeds
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import Pieces, State, packed
from distsgd.core.elastic.rendezvous import View
from distsgd.core.elastic.settings import named
from distsgd.core.elastic.transfer import EXTENT, NO_WAIT, STATE, Transfer


class Light(NamedTuple):
    """What a member has for workers that do not want its full state."""

    state: Callable[[], State]
    feeds: Feeds


class Extent(NamedTuple):
    is_light: bool = False
    is_followed: bool = False  # the receiver has the method's vectors from its feed


class Background(Protocol):
    """A way to hand over a state while the training goes on."""

    def takes(self, rank: int) -> bool:
        """Return whether the worker of this rank gets its state in that way. All processes call this."""

    def hand_over(self, names: Collection[str], state: Callable[[], State]) -> None:
        """Copy the state, and begin to send it to these new members. All processes call this."""


def admit(
    team: Membership,
    state: Callable[[], State],
    *,
    from_neighbour: bool,
    padding: Padding = lambda _: [],
    light: Light | None = None,
    held_back: Collection[int] = (),
    background: Background | None = None,
) -> list[int]:
    """Send this worker's state to the waiting workers that it is responsible for, and return their ranks.

    The others need not agree on anything: they cannot finish their next mean without this worker, and it has entered
    the new view by then.
    The state is read from the live tensors, so this returns only when it is sent or its receivers are gone,
    unless the `background` takes them.
    """
    view, local = team.view, team.local
    decides = local.rank == 0 and view.members.get(team.rank) == team.name
    mine = _own_newcomers(team, view, from_neighbour) if decides else {}
    if _gives_way(team, view, mine, lead=team.settings.size if from_neighbour else 1):
        mine = {}
    mine = {rank: name for rank, name in mine.items() if rank not in held_back}
    mine = {rank: name for rank, name in mine.items() if light is None or light.feeds.is_ready(name)}
    if local.all(not mine):
        return []
    if background and background.takes(local.of_first(min(mine, default=0))):
        return _admit_in_background(team, view, mine, state, background)

    def wants_light(name: str) -> bool:
        return light is not None and Activity.of(team.links.peer(name).status).marks is not None

    receivers: dict[Extent, list[str]] = defaultdict(list)
    for name, is_light in local.of_first({name: wants_light(name) for name in mine.values()}).items():
        receivers[Extent(is_light, light is not None and name in light.feeds)].append(name)
    pieces = _pieces_for(receivers, team, state, light)
    mine = _let_in(team, view, mine)
    transfer = Transfer(team, STATE, lambda peer: peer.is_lost or not team.are_members(team.name, peer.name))
    for extent, names in receivers.items() if mine else ():
        for name in names:
            team.links.send(name, EXTENT, extent)
            if light and extent.is_followed:
                light.feeds.complete(name)
        transfer.send(pieces[extent], names, padding)
    team.update_replicas()
    local.all(True)  # the other processes wait here, and not in the next step's NCCL, whose timeout may be shorter
    return [*mine]


def _let_in(team: Membership, view: View, newcomers: dict[int, str]) -> dict[int, str]:
    """Return those that are members now. Only the first process has any `newcomers`."""
    team.local.all(True)  # no process has a pending mean any more, which would wait for the new members
    is_accepted = newcomers and team.change(view, view.members | newcomers, f"{named([*newcomers])} joined")
    newcomers, stored = team.local.of_first((newcomers if is_accepted else {}, team.stored))
    team.adopt(stored)
    return newcomers


def _admit_in_background(
    team: Membership, view: View, newcomers: dict[int, str], state: Callable[[], State], background: Background
) -> list[int]:
    newcomers = _let_in(team, view, newcomers)
    for name in newcomers.values():
        team.links.send(name, EXTENT, Extent())
        team.links.send(name, NO_WAIT)
    if newcomers:
        background.hand_over(newcomers.values(), state)
    team.update_replicas()
    return [*newcomers]


def _own_newcomers(team: Membership, view: View, from_neighbour: bool) -> dict[int, str]:
    """Responsible is the member that feeds a worker. Otherwise it is the first, or in gossip the next one in rank."""

    def donor(rank: int, name: str) -> str:
        if (fed_by := Activity.of(team.links.peer(name).status).follows) in view.members.values():
            return str(fed_by)
        first = min(view.members, key=lambda member: (member - rank) % team.settings.size if from_neighbour else member)
        return view.members[first]

    return {rank: name for rank, name in team.waiting().items() if donor(rank, name) == team.name}


def _pieces_for(
    extents: Collection[Extent], team: Membership, full: Callable[[], State], light: Light | None
) -> dict[Extent, Pieces]:
    """All processes of the worker capture the same states, although only some of them may have feeds."""
    captures = {False: full, True: light.state if light else full}
    states = {each: team.local.to_send(captures[each]()) for each in sorted({extent.is_light for extent in extents})}
    return {each: packed(states[each.is_light] | ({"vectors": {}} if each.is_followed else {})) for each in extents}


def _gives_way(team: Membership, view: View, waiting: dict[int, str], lead: int) -> bool:
    """Hand the training to a waiting worker whose state is newer. A member may be ahead by `lead` steps anyway."""
    offers = ((team.links.peer(name).status["offered"], rank) for rank, name in waiting.items())
    step, rank = max(offers, default=(0, 0))
    if step <= (0 if team.has_nan else team.step + lead):
        return False
    state = "a state without NaN" if team.has_nan else "a newer state"
    team.change(view, {rank: waiting[rank]}, f"worker {rank} has {state}, of step {step}", step)
    return True
