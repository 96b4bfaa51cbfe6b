"""Joins a training, lets returning workers in, and ends it.

Workers join and hand over only at the top of the user's loop, in `steps()`. So a returning worker continues at the
same line as the others, after their scheduler's step, evaluation and checkpoint.

training-0/team/      the board, through which the workers find each other
training-0/final.pt   the final model. Once it exists, the folder's next training is training-1
"""

import itertools
import time
import warnings
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import torch

from distsgd.core.elastic.joining import State, admit, join
from distsgd.core.elastic.membership import BEATS_PER_RECORD, LONGEST_BEAT_S
from distsgd.core.elastic.rendezvous import is_fresh
from distsgd.core.files import replacing
from distsgd.core.missed import Missed
from distsgd.core.survival import gossips
from distsgd.errors import ConfigError
from distsgd.own_loop.averaging import Weights, average
from distsgd.own_loop.checks import check_same
from distsgd.own_loop.elastic import handover
from distsgd.own_loop.elastic.place import Place
from distsgd.own_loop.elastic.quorum import Quorum
from distsgd.own_loop.elastic.stepper import TeamStepper
from distsgd.own_loop.stepper import Boundary
from distsgd.own_loop.watch import log

FINAL = "final.pt"


class ElasticLoop:
    """`settings` must be the same on all workers. `shared` holds the script's objects that are handed over too."""

    def __init__(self, stepper: TeamStepper, place: Place, settings: dict[str, object]) -> None:
        self.stepper, self.worker, self.place, self.settings = stepper, stepper.worker, place, settings
        self.has_begun = False
        self.shared: Sequence[handover.Stateful] = ()
        self.share(())
        self._received: Sequence[Any] | None = None  # the states that came with the last join, until the next step
        self._is_gossip = gossips(stepper.method.algorithm)
        self._earlier: Path | None = None  # the last training in this folder that has finished
        for number in itertools.count():
            self.training = place.folder / f"training-{number}"
            if not (self.training / FINAL).exists():
                break
            self._earlier = self.training
        self.seat = place.seat(self.training)

    def share(self, objects: Sequence[handover.Stateful]) -> None:
        if self.has_begun and [*map(id, objects)] != [*map(id, self.shared)]:
            problem = "differ from those of the first steps(), so a returning worker would get the wrong states"
            raise ConfigError("shared", ..., f"the objects {problem}", "pass all of them to every call of steps()")
        self.shared = objects
        self.settings["shared"] = ", ".join(type(each).__name__ for each in objects) or "nothing"

    def between_steps(self, until: int) -> None:
        """Join if this worker is outside the team. If another step follows, let waiting workers in."""
        stepper, worker = self.stepper, self.worker
        if self._received is not None:  # the script has skipped an epoch, and may have stepped its scheduler
            handover.load_states(stepper, self.shared, self._received)
        self._take_seat()
        if not worker.is_over and worker.step < until:
            worker.takes_part, worker.team.step, self._received = True, worker.step, None
            # A newcomer could not repeat a mean that the method has already taken for the next step.
            if worker.step and (self._is_gossip or (stepper.has_met and not worker.has_met)):
                admit(worker.team, self._state, from_neighbour=self._is_gossip)

    def finish(self) -> None:
        """Complete the last block among those who are present. All take the model that the first of them writes."""
        stepper, worker, file = self.stepper, self.worker, self.training / FINAL
        loaded = Weights.of(stepper.flat) if stepper.was_loaded else None  # such as those of the best checkpoint
        if not worker.has_team:
            self._take_seat()
        if not worker.is_over:
            team, worker.takes_part = worker.team, True
            stepper.finish()
            mean = average(stepper)
            x, statistics, others = loaded or mean
            weights = (x, statistics, others) if others else (x, statistics)
            final = {"weights": weights, "steps": worker.step, "missed": asdict(worker.missed)}

            def leads() -> bool:
                return min(team.refresh().members) == team.rank and team.is_member

            team.wait(lambda: file.exists() or leads() or None, "the final model")
            if not file.exists():
                with replacing(file) as draft:
                    torch.save(final | {"settings": self.settings}, draft)
            self._end_with(file)

    def _state(self) -> State:
        return handover.pack(self.stepper, self.shared) | {"settings": self.settings}

    def _take_seat(self) -> None:
        worker = self.worker
        if not self.has_begun:
            self._check_size()
            self._check_seat_is_free()
        while not worker.is_over and not (worker.has_team and worker.team.is_member):
            worker.leave_team()
            self._join()
        self.has_begun = True
        if worker.has_team and worker.team.failure is not None:
            raise worker.team.failure

    def _check_size(self) -> None:
        """Refuse at once to join living workers who count differently. They would never let this worker in."""
        board, size = self.seat.board, self.seat.size
        for rank in board.present():
            if (theirs := board.record(rank).get("size", size)) != size:
                problem = f"the training in {self.place.folder} has {theirs} workers"
                raise ConfigError("workers", size, problem, f"pass rank= and workers={theirs}, or use another folder")

    def _check_seat_is_free(self) -> None:
        """Refuse a rank whose record another process still rewrites."""
        board, rank = self.seat.board, self.seat.rank
        if is_fresh(record := board.record(rank)):
            deadline_s = time.monotonic() + 2 * BEATS_PER_RECORD * LONGEST_BEAT_S
            while board.record(rank) == record and time.monotonic() < deadline_s:
                time.sleep(LONGEST_BEAT_S / 10)
            if board.record(rank) not in (record, {}):
                problem = f"process {record['pid']} on {record['machine']} already has this rank in {self.place.folder}"
                raise ConfigError("rank", rank, problem, "give each worker its own rank, and each training its folder")

    def _join(self) -> None:
        """Get the state of the living workers, the newest checkpoint of those who begin, or the final model."""
        stepper, worker, final = self.stepper, self.worker, self.training / FINAL
        quorum = Quorum(self.seat, has_state=worker.step > 0, follows_another=self._earlier is not None)
        if (joined := join(self.seat, lambda: 0, lambda: final.exists() or quorum.is_late(), quorum.holds)) is None:
            self._end_with(final := final if final.exists() or self._earlier is None else self._earlier / FINAL)
            if not self.has_begun:
                self._warn(
                    f"the training in {final.parent} has finished, so rank {worker.rank} only takes its final model. "
                    "To train again, start all workers together, or use another folder"
                )
            return
        team, state = joined
        worker.enter(team)
        if isinstance(state, int):
            state = handover.newest_of_all(worker, self._state())
            if not state["steps"] and self._has_restarted():
                if len(team.current().members) < worker.size:  # the one with the checkpoint has just failed
                    worker.leave_team()
                    return
                self._warn(f"all workers in {self.training} were gone, and none has a checkpoint, so they begin again")
        self._check(state["settings"])
        if state["steps"] < worker.step - 1:  # an excluded worker may end one step alone
            text = "distsgd: rank %d goes back from step %d to step %d, because the others train on from there"
            log.warning(text, worker.rank, worker.step, state["steps"])
        handover.adopt(stepper, self.shared, state)
        self._received = state["states"]
        stepper.start(stepper.boundary("steps()"))

    def _has_restarted(self) -> bool:
        views = map(self.seat.board.view, range(self.worker.team.view.number, 0, -1))
        return any(view.start is not None for view in views)

    def _end_with(self, file: Path) -> None:
        stepper, worker = self.stepper, self.worker
        final = torch.load(file, map_location=stepper.flat.device, weights_only=True)
        self._check(final["settings"])
        worker.leave_team()
        Weights(*final["weights"]).put_into(stepper.flat)
        if not worker.is_over or worker.step != final["steps"]:  # the method's memory is out of date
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
