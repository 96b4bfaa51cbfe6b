"""Joins a training, lets returning workers in, and ends it.

Workers join and hand over only at the top of the user's loop, in `steps()`. So a returning worker continues at the
same line as the others, after their scheduler's step, evaluation and checkpoint.

training-0/team/        the rendezvous, through which the workers find each other
training-0/final.pt     the final model. Once it exists, the folder's next training is training-1
training-0/final-1.pt   with FSDP2, the shard of each worker's second process. It is written before final.pt
"""

import itertools
import time
import warnings
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import torch

from distsgd.core.elastic.joining import State, admit, join
from distsgd.core.elastic.membership import BEATS_PER_RECORD, LONGEST_BEAT_S
from distsgd.core.elastic.newest import newest_of_all
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.rendezvous import is_fresh
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.files import replacing
from distsgd.core.missed import Missed
from distsgd.core.survival import gossips
from distsgd.errors import ConfigError
from distsgd.own_loop.averaging import Weights, put_average
from distsgd.own_loop.checks import check_same
from distsgd.own_loop.elastic import handover
from distsgd.own_loop.elastic.place import Place
from distsgd.own_loop.elastic.quorum import Quorum
from distsgd.own_loop.peers import NoPeers
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.watch import log

FINAL = "final.pt"


class ElasticLoop:
    """`settings` must be the same on all workers. `shared` holds the script's objects that are handed over too."""

    def __init__(self, stepper: Stepper, place: Place, settings: dict[str, object]) -> None:
        self.stepper, self.worker, self.place, self.settings = stepper, stepper.worker, place, settings
        self.local, self.has_begun, self.worker.peers = place.local, False, NoPeers()
        self.transport: ElasticTransport | None = None  # while this worker is in the training
        self.shared: Sequence[handover.Stateful] = ()
        self.share(())
        self._received: Sequence[Any] | None = None  # the states of the last join, while the script skips epochs
        self._is_gossip = gossips(stepper.method.algorithm)
        self._earlier: Path | None = None  # the last training in this folder that has finished
        for number in itertools.count():
            self.training = place.folder / f"training-{number}"
            if not (self.training / FINAL).exists():
                break
            self._earlier = self.training
        self.training, self._earlier = self.local.of_first((self.training, self._earlier))
        self.peer = place.seat(self.training)

    @property
    def takes_part(self) -> bool:
        """Whether this worker is at the same place in the loop as the others."""
        return isinstance(self.worker.peers, PresentPeers)

    @property
    def leads(self) -> bool:
        """Whether no worker of a lower rank is present. All processes of this worker must ask together."""
        return self.local.all(self.transport is None or self.transport.membership.leads)

    def share(self, objects: Sequence[handover.Stateful]) -> None:
        if self.has_begun and [*map(id, objects)] != [*map(id, self.shared)]:
            problem = "differ from those of the first steps(), so a returning worker would get the wrong states"
            raise ConfigError("shared", ..., f"the objects {problem}", "pass all of them to every call of steps()")
        self.shared = objects
        self.settings["shared"] = ", ".join(type(each).__name__ for each in objects) or "nothing"

    def between_steps(self, until: int) -> None:
        """Join if this worker is not a member. If another step follows, let waiting workers in."""
        stepper, worker = self.stepper, self.worker
        if self._received is not None:  # the script has skipped an epoch, and may have stepped its scheduler
            handover.load_states(stepper, self.shared, self._received)
        before, transport = self.transport, self._enter()
        if transport is None or worker.step >= until:
            if transport is not before:
                self._received = None if transport is None else handover.states_of(stepper, self.shared)
            return
        worker.peers, transport.membership.step, self._received = PresentPeers(transport), worker.step, None
        # A newcomer could not repeat a mean that the method has already begun for the next step.
        may_admit = self._is_gossip or (transport.has_synchronized and stepper.means == worker.means)
        transport.has_synchronized = False
        if self.local.all(worker.step > 0 and may_admit):
            start_s = time.monotonic()
            if admit(transport.membership, partial(self._state, transport), from_neighbour=self._is_gossip):
                worker.missed.time_s += time.monotonic() - start_s

    def finish(self) -> None:
        """Complete the last block among those who are present. All take the model that the first of them writes."""
        if self._write_final(file := self.training / FINAL):
            self._end_with(file)

    def _write_final(self, file: Path) -> bool:
        """Return once some worker has written the final model, or False if this one has only come to take it."""
        stepper, worker = self.stepper, self.worker
        loaded = Weights.of(stepper.flat) if stepper.was_loaded else None  # such as those of the best checkpoint
        if (transport := self.transport or self._enter()) is None:
            return False
        worker.peers, self._received = PresentPeers(transport), None
        stepper.finish()
        mean = put_average(stepper)
        x, statistics, others = loaded or mean
        weights = (x, statistics, others) if others else (x, statistics)
        final = {"weights": weights, "steps": worker.step, "missed": asdict(worker.missed), "settings": self.settings}
        if transport.membership.must_write(file.exists, "the final model"):
            for is_my_turn in (self._own(file) != file, self.local.rank == 0):
                if is_my_turn:
                    with replacing(self._own(file)) as draft:
                        torch.save(final, draft)
                self.local.all(True)
        return True

    def _own(self, final: Path) -> Path:
        """Return the file with this process's part of a final model."""
        return final.with_stem(f"final-{self.local.rank}") if self.local.is_sharded and self.local.rank else final

    def _state(self, transport: ElasticTransport) -> State:
        return handover.pack(self.stepper, transport, self.shared) | {"settings": self.settings}

    def _enter(self) -> ElasticTransport | None:
        """Join, unless this worker is a member. Return None if the training is over."""
        if not self.has_begun and self.local.rank == 0:
            self._check_size()
            self._check_rank_is_free()
        while not (self.worker.is_over or (self.transport and self.local.all(self.transport.membership.is_member))):
            self._leave()
            self._join()
        self.has_begun = True
        if self.transport is not None and self.transport.membership.failure is not None:
            raise self.transport.membership.failure
        return self.transport

    def _leave(self) -> None:
        if self.transport is not None:
            self.transport.close()
            self.worker.drain()
        self.transport, self.worker.peers = None, NoPeers()

    def _check_size(self) -> None:
        """Refuse at once to join living workers who count differently. They would never let this worker in."""
        rendezvous, size = self.peer.rendezvous, self.peer.size
        for rank in rendezvous.present():
            record = rendezvous.record(rank)
            if (theirs := record.get("processes", self.local.size)) != self.local.size:
                problem = f"has {self.local.size} processes, but those in {self.place.folder} have {theirs}"
                raise ConfigError("worker", ..., problem, "give all workers the same number of processes")
            if (theirs := record.get("size", size)) != size:
                problem = f"the training in {self.place.folder} has {theirs} workers"
                raise ConfigError("workers", size, problem, f"pass rank= and workers={theirs}, or use another folder")

    def _check_rank_is_free(self) -> None:
        """Refuse a rank whose record another process still rewrites."""
        rendezvous, rank = self.peer.rendezvous, self.peer.rank
        if is_fresh(record := rendezvous.record(rank)):
            deadline_s = time.monotonic() + 2 * BEATS_PER_RECORD * LONGEST_BEAT_S
            while rendezvous.record(rank) == record and time.monotonic() < deadline_s:
                time.sleep(LONGEST_BEAT_S / 10)
            if rendezvous.record(rank) not in (record, {}):
                problem = f"process {record['pid']} on {record['machine']} already has this rank in {self.place.folder}"
                remedy = "give each worker its own rank and each training its folder, or end that process"
                raise ConfigError("rank", rank, problem, remedy)

    def _join(self) -> None:
        """Get the state of the living workers, the newest checkpoint of those who begin, or the final model."""
        stepper, worker, final = self.stepper, self.worker, self.training / FINAL
        quorum = Quorum(self.peer, has_state=worker.step > 0, follows_another=self._earlier is not None)
        is_filled = quorum.has_state or any(each.state for each in stepper.inner.optimizers)
        make_room = partial(handover.make_room, stepper, self.shared) if is_filled else None
        joined = join(self.peer, lambda: 0, lambda: final.exists() or quorum.is_late(), quorum.holds, make_room)
        if joined is None:
            final = self.local.of_first(final if final.exists() or self._earlier is None else self._earlier / FINAL)
            self._end_with(final)
            if not self.has_begun:
                self._warn(
                    f"the training in {final.parent} has finished, so rank {worker.rank} only takes its final model. "
                    "To train again, start all workers together, or use another folder"
                )
            return
        membership, state = joined
        self.transport = stepper.reduction.transport = transport = ElasticTransport(worker, membership)
        if isinstance(state, int):
            state = newest_of_all(transport, partial(self._state, transport), make_room)
            if not state["counters"][0] and self.local.of_first(self._has_restarted(membership.view.number)):
                if not self.local.all(not transport.absent):  # the one with the checkpoint has just failed
                    self._leave()
                    return
                self._warn(f"all workers in {self.training} were gone, and none has a checkpoint, so they begin again")
        self._check(state["settings"])
        if state["counters"][0] < worker.step - 1:  # an excluded worker may end one step alone
            text = "distsgd: rank %d goes back from step %d to step %d, because the others train on from there"
            log.warning(text, worker.rank, worker.step, state["counters"][0])
        stepper.reduction.reset()
        handover.adopt(stepper, transport, self.shared, state)

    def _has_restarted(self, views: int) -> bool:
        return any(view.start is not None for view in map(self.peer.rendezvous.view, range(views, 0, -1)))

    def _end_with(self, file: Path) -> None:
        stepper, worker = self.stepper, self.worker
        self._leave()
        handover.drop_gradients(stepper)  # the final model needs their room
        final = torch.load(self._own(file), map_location="cpu", weights_only=True)
        self._check(final["settings"])
        Weights(*final["weights"]).put_into(stepper.flat, with_loan=stepper.method.reuses_memory)
        if not worker.is_over or worker.step != final["steps"]:  # the method's memory is out of date
            stepper.release()
            stepper.prepare(Boundary(steps=final["steps"]))
        worker.is_over, worker.missed, stepper.iterate = True, Missed(**final["missed"]), None

    def _check(self, theirs: dict[str, object]) -> None:
        try:
            check_same(f"the training in {self.place.folder}", theirs, f"rank {self.worker.rank}", self.settings)
        except ConfigError:
            self.stepper.close()  # otherwise the others would wait for this worker
            raise

    def _warn(self, text: str) -> None:
        warnings.warn(text, stacklevel=6)


Membership = ElasticLoop  # the released name
