"""Sends a waiting worker what it lacks, in the background: the method's vectors if needed, and then each round.

A feed is a row of states. The first says how to replay, and each is followed by one byte.
"""

from collections import deque
from collections.abc import Callable, Sequence

import torch

from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.connections import Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import Pieces, State, packed
from distsgd.core.elastic.rounds import Marked, RoundLog, digest_of, vectors_of
from distsgd.core.elastic.shelf import Shelved
from distsgd.core.elastic.transfer import FEED, Transfer


class Feed:
    def __init__(self, membership: Membership, name: str, header: State, first: Sequence[Shelved]) -> None:
        self.membership, self.peer = membership, membership.links.peer(name)
        self._transfer = Transfer(membership, FEED, self._is_off, in_background=True)
        self._due = deque([iter(pieces := [*packed(header)])])
        self._lengths = [*map(len, pieces), 1]  # of all pieces so far
        self._newest_bytes = self._added_bytes = 0  # of the rounds since it began
        self._is_complete = self._is_stopped = False
        for each in first:
            self._queue(each)
        membership.spawn(lambda: self._transfer.send(self._pieces(), [name]), "feed")

    def add(self, shelved: Shelved) -> None:
        self._newest_bytes = shelved.nbytes + 1
        self._added_bytes += shelved.nbytes
        self._queue(shelved)

    def is_ready(self, vector_bytes: int) -> bool:
        """Whether only the newest round is missing. If the follower does not gain on the members, they have to wait.

        They then wait for at most twice the vectors. The longer it has taken, the less is enough for that.
        """
        taken = self._transfer.taken(self.peer)
        missing = sum(self._lengths[taken:])
        return taken > 0 and (missing <= self._newest_bytes or missing > 2 * vector_bytes - self._added_bytes / 2)

    def complete(self) -> None:
        with self.membership.changed:
            self._is_complete = True
            self.membership.changed.notify_all()

    def stop(self) -> None:
        """A worker that still waits then tries again, with what it has replayed so far."""
        self._is_stopped = True
        if not self.membership.are_members(self.peer.name):
            self.membership.links.drop(self.peer)

    def _is_off(self, peer: Peer) -> bool:
        return self._is_stopped or peer.is_lost

    def _queue(self, shelved: Shelved) -> None:
        with self.membership.changed:
            self._due.append(shelved.pieces())
            self._lengths += [*shelved.lengths(), 1]
            self.membership.changed.notify_all()

    def _pieces(self) -> Pieces:
        while self._transfer.wait(lambda: bool(self._due) or self._is_complete or self._is_off(self.peer) or None, ""):
            if not self._due:
                return
            yield from self._due.popleft()
            yield torch.zeros(1, dtype=torch.uint8, device="cpu")


class Feeds:
    """The first member feeds all who wait. `rules` describes its method, which "auto" may have chosen."""

    def __init__(self, membership: Membership, log: RoundLog, rules: Callable[[], State]) -> None:
        self.membership, self.log, self.rules = membership, log, rules
        self._feeds: dict[str, Feed] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._feeds

    def serve(self) -> None:
        """Pass on the last round, and begin to feed new workers. Call this between any two steps."""
        team, news = self.membership, self.log.news()
        for name, feed in [*self._feeds.items()]:
            is_taken = Activity.of(feed.peer.status).follows not in (None, team.name) or team.are_members(name)
            if is_taken or None in news or team.is_silent(feed.peer):
                self._feeds.pop(name).stop()
            else:
                for each in filter(None, news):
                    feed.add(each)
        if team.leads and (waiting := team.waiting()) and self.log.is_possible:
            self._begin([name for name in waiting.values() if self._wants_a_feed(name)])
        self.log.is_followed = bool(self._feeds)

    def is_ready(self, name: str) -> bool:
        return name not in self._feeds or self._feeds[name].is_ready(self.log.vector_bytes)

    def complete(self, name: str) -> None:
        """End the feed of a worker that has been admitted. What is due is still sent."""
        self._feeds.pop(name).complete()

    def _wants_a_feed(self, name: str) -> bool:
        status = self.membership.links.peer(name).status
        activity, is_behind = Activity.of(status), status["offered"] <= self.membership.step + 1
        return name not in self._feeds and is_behind and activity.marks is not None and activity.follows is None

    def _begin(self, names: Sequence[str]) -> None:
        fixed: Marked | None = None
        for name in names:
            if found := self.log.since(Activity.of(self.membership.links.peer(name).status).marks or ()):
                mark, first = found
            elif fixed := fixed or self.log.shelved():
                mark, first = None, [fixed.content]
            else:
                return
            header = {"rules": self.rules(), "mark": mark, "states": len(first)}
            header["digest"] = None if mark is None else digest_of(vectors_of(self.log.worker.state))  # after `first`
            header["bytes"] = sum(each.nbytes for each in first)
            self._feeds[name] = Feed(self.membership, name, header, first)
