"""Replays the members' rounds while a worker waits to be admitted. `feeding` has the other side.

It works on vectors of its own, in a thread. So the worker's state stays whole, in case it is the last one.
They take the room of the gradients, and one more model size. Beside a GPU they stay on the host.
"""

import copy
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from typing import Any, cast

import torch

from distsgd.algorithms.compression.encoding import Compression, Encoding
from distsgd.algorithms.compression.number_types import widened
from distsgd.algorithms.compression.pieces import Kept, staged
from distsgd.algorithms.worker import Worker
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.connections import DTYPES, Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import Pieces, State, unpacked
from distsgd.core.elastic.rounds import Vectors, digest_of, mark_of, vectors_of
from distsgd.core.elastic.spool import in_a_file
from distsgd.core.elastic.transfer import FEED, BrokenTransferError, Transfer
from distsgd.core.member import MEMBERS, changes_of
from distsgd.core.memory import VectorMemory
from distsgd.core.real.worker import RealWorker
from distsgd.core.serialization import decode
from distsgd.core.survival import reuses_memory

MethodIn = Callable[[State], tuple[Any, Compression | None]]  # builds the method that a member's `rules` describe
Known = Mapping[int, Callable[[], Vectors]]  # by their mark. Each returns a copy


class Follower:
    """It lasts from one attempt at joining to the next, and keeps what it has replayed."""

    def __init__(self, worker: RealWorker, method_in: MethodIn, known: Known) -> None:
        self.worker, self.method_in, self.known = copy.copy(worker), method_in, known
        self.worker.state, self.worker.error_feedback = None, {}  # or the worker could not free its own
        self.is_light = False  # the handover that has arrived leaves out the optimizer's state
        self.is_broken = self._is_complete = self._is_stopped = self._is_needed = False
        self._vectors: Vectors = {}

    @contextmanager
    def following(self, membership: Membership) -> Iterator[None]:
        """Enclose one attempt at joining."""
        self.membership = membership
        self.is_light = self.is_broken = self._is_complete = self._is_stopped = self._is_needed = False
        membership.activity.marks = [*self.known, *([mark_of(self._vectors)] if self._vectors else [])]
        thread = membership.spawn(self._follow, "follower")
        try:
            yield
        finally:
            with membership.changed:
                self._is_stopped = True
                membership.changed.notify_all()
            thread.join()

    def completes(self, is_light: bool, is_followed: bool) -> bool:
        """Return whether it has what a handover leaves out. The feed may still be under way, so this waits for it."""
        self.is_light, self._is_needed = is_light, is_followed
        if is_followed:
            self.membership.wait(lambda: self._is_complete or self.is_broken or None, "the last rounds")
        return self._is_complete or not is_followed

    def take(self) -> State:
        """Return the entries that the handover lacks."""
        vectors, self._vectors = self._vectors, {}
        return {"vectors": vectors} if self._is_needed else {}

    def _is_off(self, donor: Peer) -> bool:
        return self._is_stopped or self.membership.is_silent(donor)

    def _follow(self) -> None:
        team = self.membership
        transfer = Transfer(team, FEED, self._is_off, in_background=True)

        def donors() -> list[str] | None:
            found = [name for name, peer in [*team.links.peers.items()] if (*FEED, 0) in peer.inbox]
            return [] if self._is_stopped else found or None

        for name in transfer.wait(donors, "")[:1]:
            team.activity.follows = name
            team.reach(Stage.FOLLOWING)
            try:
                self._take_all(transfer.receive(name))
                self._is_complete = True
            except BrokenTransferError:
                self.is_broken = True
        with team.changed:
            team.changed.notify_all()

    def _take_all(self, pieces: Pieces) -> None:
        header = unpacked(pieces)
        algorithm = self._prepare(header)
        states = (unpacked(chain([first], pieces)) for first in pieces)
        for _ in range(header["states"]):
            self._take(algorithm, next(states))
        if header["mark"] is not None and header["digest"] != digest_of(self._vectors):
            self.known, self._vectors = {}, {}
            self.membership.settings.say("has other weights than the members had, so its replay is of no use")
            raise BrokenTransferError
        for state in states:
            self._take(algorithm, state)

    def _take(self, algorithm: Any, state: State) -> None:
        if self._is_stopped:
            raise BrokenTransferError
        if "vectors" in state:
            self._vectors = self.worker.memory.placed(state.pop("vectors"))
        else:
            self._replay(algorithm, state)

    def _prepare(self, header: State) -> Any:
        """Take over the members' method, and the vectors from which they feed."""
        worker, mark, (algorithm, compression) = self.worker, header["mark"], self.method_in(header["rules"])
        device, reuses = worker.problem.device, reuses_memory(algorithm)
        worker.memory = VectorMemory(device, reuses, offloads=reuses and device.type != "cpu")
        worker.compress(compression, algorithm)
        if mark is None or mark in self.known:
            self._vectors = {}  # frees them first
            self._vectors = {} if mark is None else worker.memory.placed(self.known[mark]())
        what = "downloads the model" if mark is None else f"replays the {header['states']} rounds that it has missed"
        self.membership.settings.say(f"{what} ({header['bytes'] / 1e6:,.2f} MB), while the others train on")
        return algorithm

    def _replay(self, algorithm: Any, kept: State) -> None:
        worker, state, device = self.worker, decode(kept["state"]), self.worker.problem.device
        worker.step, worker.error_feedback = kept["step"], {changes_of(""): {MEMBERS: kept["members"]}}
        vars(state).update(self._vectors)
        messages: Kept = [(slice(*ends), [staged(x, device) for x in parts]) for *ends, parts in kept["messages"]]
        like = torch.empty(len(state.x), dtype=DTYPES[kept["dtype"]], device="meta")
        change = (
            in_a_file(like)
            if device.type == "cpu" and len(self._vectors) > 1
            else torch.empty_like(like, device=device)
        )
        cast("Encoding", worker.compression).replay(cast("Worker", worker), messages, change)
        algorithm.follow(worker, state, worker.update(lambda change, x: x - widened(change), change, state.x))
        self._vectors = vectors_of(state)
