"""Tells the launcher how far a training is. `core/joined.py` lists the keys of the report."""

import sys
from pathlib import Path
from typing import Any

from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.joined import Joined, Outcome
from distsgd.core.script_process import about_process, paths_outside
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.joined import description

FILE_LAG_S = 0.02  # the times of files lag behind the clock by less than this


class Reporter:
    """The count of what this start of the script has done. Only a machine's first process writes its reports."""

    def __init__(self, loop: ElasticLoop, joined: Joined) -> None:
        self.loop = loop
        self.joined = joined
        self.outcome = Outcome.STARTING
        self.facts: Row = {"training": loop.training.number, "script": description.script(), **about_process(joined)}
        self.facts["program"] = description.program()
        self.steps = 0  # that this start has begun
        self._begun_s = 0.0
        self._wait_s = 0.0
        self._wait_before_s = 0.0  # the worker's own count, which a checkpoint or a handover may replace
        self._fewest = joined.shares  # members
        self._paths = [str(Path.cwd()), *paths_outside(sys.argv[1:])]
        self._begun_at = 0.0
        self._was_last = False  # the step before

    def note_output(self, folder: str) -> None:
        """Name a folder for results that the script's arguments may not show, such as one from a configuration."""
        self._paths += paths_outside([folder])

    def note_total(self, total: int) -> None:
        if total < sys.maxsize:
            self.facts["total"] = total

    def note_split(self, **facts: Any) -> None:
        """A machine without work reports that at once, because it takes no more steps."""
        self.facts |= facts
        if facts.get("idle") and self.loop.local.rank == 0:
            self.joined.report(Outcome.WAITING, self.loop.worker.step, totals=self._totals(), **self.facts)

    def count_step(self) -> None:
        """Note that this worker begins a step as a member."""
        worker = self.loop.worker
        members = self.loop.lifecycle.membership.view.members
        if not self.steps:
            self._begun_s = env.now()
            self.facts["first_step"] = worker.step
        self.steps += 1
        self._wait_before_s = worker.breakdown.wait_s
        self._fewest = min(self._fewest, len(members))
        self.facts |= {"members": members, "stepped_at": env.unix_time()}
        if ownership := self.loop.ownership:
            self.facts["owns_job"] = ownership.is_mine
            self.facts["hanging"] = [rank for rank in ownership.hanging.left_out if rank not in members]
        is_last = worker.step + 1 == self.facts.get("total")
        if self.steps == 1 or is_last or self._was_last:
            self._note_training(worker.step + 1, is_last)
        self._was_last = is_last

    def count_wait(self) -> None:
        """Call this after a step."""
        if self.steps:
            self._wait_s += max(0.0, self.loop.worker.breakdown.wait_s - self._wait_before_s)
            self._wait_before_s = self.loop.worker.breakdown.wait_s

    def send(self, outcome: Outcome | None = None, **facts: Any) -> None:
        self.outcome = outcome or self.outcome
        self.facts |= facts
        if outcome is Outcome.FINISHED:
            self._note_training(self.loop.worker.step, is_last=True)
        if self.loop.local.rank == 0:
            self.joined.report(self.outcome, self.loop.worker.step, totals=self._totals(), **self.facts)

    def _note_training(self, step: int, is_last: bool) -> None:
        """What the script writes after its last step is a result, even if it crashes before it ends the training."""
        stepped_at = self.facts.get("stepped_at", env.unix_time())
        self._begun_at = self._begun_at or stepped_at
        if self.loop.local.rank == 0:
            self.joined.note_training(
                self.facts["training"],
                begun_at=self._begun_at,
                last_step_at=max(self._begun_at, stepped_at - FILE_LAG_S) if is_last else None,
                step=step,
                has_trained=self.steps > 0,
                paths=self._paths,
            )

    def _totals(self) -> Row:
        worker = self.loop.worker
        shares = self.loop.stepper.shares
        planned = worker.step * self.joined.shares * shares.used / max(1, self.steps)  # batches
        absent = [rank for rank, *_ in worker.missed.absences]
        return {
            **({"stood_in": stood_in} if (stood_in := self.loop.ownership and self.loop.ownership.stood_in) else {}),
            "steps": self.steps,
            "training_s": env.now() - self._begun_s if self.steps else 0.0,
            "wait_s": self._wait_s,
            "has_lacked": min([self._fewest, *absent]) < self.joined.shares and not self.loop.is_split,
            "data_share": shares.reached / planned if planned and not self.loop.has_own_data else None,
        }
